"""A broker for the lock commands that gives one fixed answer."""

from ticketing.client import KeyState, TicketError

TOKEN = "1883295816089600"


class FakeTicket:
    token = int(TOKEN)
    domain = "1.00112233445566ff"

    def conservative_remaining(self) -> float:
        return 29.9

    async def release(self) -> bool:
        return True


class _Broker:
    """A broker that returns or raises a fixed result."""

    def __init__(self, answer: object = None, *, ready: bool = True) -> None:
        self._answer = answer
        self._ready = ready

    async def wait_ready(self, _within_s: float) -> bool:
        if isinstance(self._answer, TicketError) and self._answer.kind == "auth":
            raise self._answer
        return self._ready

    async def inspect(self, key: str) -> KeyState:
        return KeyState(key, (), 0, 0, None, 1)

    async def acquire(self, *_: object) -> object:
        if isinstance(self._answer, BaseException):
            raise self._answer
        return self._answer

    async def release(self, *_: object) -> object:
        if isinstance(self._answer, BaseException):
            raise self._answer
        return self._answer

    def lock(self, *_, **__):
        return self

    lock_all = lock

    def _identify(self, _identity): ...

    def _follow(self, _config): ...

    def connection_errors(self):
        return {}

    async def aclose(self) -> None: ...


def fake_broker(s, answer: object = None, *, ready: bool = True) -> None:
    s.patch.setattr("ticketing.cli.locking.connection.CONNECT_S", 0)
    s.patch.setattr(
        "ticketing.cli.locking.connection.TicketBroker", lambda *_, **__: _Broker(answer, ready=ready)
    )
