"""Exit codes and JSON keys of the lock, node and development commands."""

from array import array
from pathlib import Path
from typing import Any, NoReturn

from tests.cli.fake_broker import TOKEN, FakeTicket, fake_broker
from tests.cli.nodes.restarting import RestartingNodes, transfers_to
from tests.cli.scenarios import Scenarios
from tests.support.fake_admin import error
from ticketing.client import Holder, KeyState, LockTimeout, TicketError
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.local.bench_load import Samples, report

scenario = Scenarios(
    {
        "acquire": {"domain", "key", "lease_seconds", "token"},
        "release": {"key", "released", "token"},
        "node stop": {"stopped"},
        "node can-stop": {"nodes"},
        "node transfer-leader": {"before", "leader"},
        "node restart": {"restarted"},
        "bench": {"acquire_ms", "clients", "failures", "histogram", "keys", "pairs", "pairs_per_s"},
    }
)
scenario.needs_admin_api("node can-stop")
scenario.needs_admin_api("node stop", "--node", "2")
scenario.needs_admin_api("node transfer-leader")
scenario.needs_admin_api("node restart", "--rolling")


@scenario("node start", 1)
def _(s):
    def refuses(*_: object, **__: object) -> NoReturn:
        raise CommandFailed("127.0.0.1:5225 is in use")

    write_cluster(plan_cluster(nodes=1, now_ms=1), s.folder / "one")
    s.patch.setattr("ticketing.operate.local.in_process.run_node", refuses)
    return ["--config", str(s.folder / "one")]


@scenario("node start", 2)
def _(s):
    return ["--config", str(s.folder / "nowhere")]


@scenario("dev", 2)
def _(s):
    return ["--nodes", "2"]


class _NoElection:
    """A temporary cluster that never elects a leader."""

    def __init__(self, *_: object, **__: object) -> None:
        self.folder = Path()

    def __enter__(self) -> _NoElection:
        return self

    def __exit__(self, *_: object) -> None: ...

    def view(self) -> None: ...

    def wait_for(self, _ready: object, what: str, **_: object) -> NoReturn:
        raise CommandFailed(f"{what} did not happen within 30 s", ExitCode.UNREACHABLE)


@scenario("dev", 7)
def _(s):
    s.patch.setattr("ticketing.cli.commands.dev.DevCluster", _NoElection)
    return []


class _PortTaken(_NoElection):
    """A temporary cluster whose first node exits at once."""

    def wait_for(self, *_: object, **__: object) -> NoReturn:
        raise CommandFailed(
            "node-1 ended with status 1:\nclient address 127.0.0.1:5225: in use by another process"
        )


@scenario("dev", 1)
def _(s):
    s.patch.setattr("ticketing.cli.commands.dev.DevCluster", _PortTaken)
    return ["--client-port", "5225"]


@scenario("demo", 7)
def _(s):
    s.patch.setattr("ticketing.cli.commands.demo.DevCluster", _NoElection)
    return []


class _Elected(_NoElection):
    def wait_for(self, *_: object, **__: object) -> Any:
        return {"domain": "1.00112233445566ff"}


@scenario("demo", 1)
def _(s):
    async def fails(_cluster: object) -> None:
        raise CommandFailed("Ben waits while Anna holds the key")

    s.patch.setattr("ticketing.cli.commands.demo.DevCluster", _Elected)
    s.patch.setattr("ticketing.cli.commands.demo._run_steps", fails)
    return []


@scenario("demo", 2)
@scenario("completion", 2)
def _(s):
    return ["--nonsense"]


@scenario("completion", 0)
def _(s):
    return ["bash"]


@scenario("acquire", 0)
def _(s):
    fake_broker(s, FakeTicket())
    return ["k"]


@scenario("acquire", 2)
def _(s):
    return ["k", "--wait", "256"]


_KINDS = {1: "closed", 3: "timeout", 4: "busy", 5: "indeterminate", 6: "insufficient_lease", 8: "auth"}


def _acquire_kinds() -> None:
    for code, kind in _KINDS.items():

        def arrange(s, kind: str = kind):
            held = LockTimeout("details")
            holder = Holder(7, "job", "", 1, 29, 30, ("k",), shared=False, limit=None, slot=None)
            held.state = KeyState("k", (holder,), 1, 0, None, 1)
            fake_broker(s, held if kind == "timeout" else TicketError(kind, "details"))
            return ["k"]

        scenario("acquire", code)(arrange)


_acquire_kinds()


@scenario("acquire", 7)
def _(s):
    fake_broker(s, ready=False)
    return ["k", "--wait", "0"]


@scenario("run", 4)
def _(s):
    fake_broker(s, TicketError("unsupported", "details"))
    return ["a", "b", "--", "true"]


@scenario("release", 0)
def _(s):
    fake_broker(s, True)
    return ["k", TOKEN]


@scenario("release", 1)
def _(s):
    fake_broker(s, TicketError("closed", "details"))
    return ["k", TOKEN]


@scenario("release", 2)
def _(s):
    return ["k", "0x12"]


@scenario("release", 7)
def _(s):
    fake_broker(s, ready=False)
    return ["k", TOKEN]


@scenario("release", 8)
def _(s):
    fake_broker(s, TicketError("auth", "the token is refused"))
    return ["k", TOKEN]


@scenario("release", 10)
def _(s):
    fake_broker(s, False)
    return ["k", TOKEN]


@scenario("node can-stop", 2)
@scenario("node stop", 2)
@scenario("node transfer-leader", 2)
@scenario("node restart", 2)
def _(s):
    return ["--admin-config", str(s.folder / "nowhere.toml"), "--config", str(s.folder / "nowhere.toml")]


def _can_stop(s, *, can_stop: bool):
    s.admin.on("GET", "/v1/can-stop", {"can_stop": can_stop, "reason": "why", "redundancy_after": 0})
    return ["--node", "2"]


scenario("node can-stop", 0)(lambda s: _can_stop(s, can_stop=True))


scenario("node can-stop", 9)(lambda s: _can_stop(s, can_stop=False))


@scenario("node stop", 0)
def _(s):
    s.patch.setattr("ticketing.cli.commands.node.stop.wait_until_gone", lambda *_: None)
    s.admin.on("POST", "/v1/leave", {"leave": True, "stopping": True})
    return ["--node", "2"]


@scenario("node stop", 1)
def _(s):
    s.admin.on("POST", "/v1/leave", error(409, "no_leave", "1 of 3 voters would be left living"))
    return ["--node", "2"]


@scenario("node transfer-leader", 0)
def _(s):
    s.admin.on("POST", "/v1/transfer", transfers_to(s.admin, 3))
    return ["--to", "3"]


@scenario("node transfer-leader", 1)
def _(s):
    s.admin.on("POST", "/v1/transfer", error(409, "no_transfer", "no other voter is fit"))
    return []


@scenario("node restart", 0)
def _(s):
    RestartingNodes(s.admin, s.patch)
    return ["--rolling", "--supervised"]


@scenario("node restart", 1)
def _(s):
    s.admin.on("POST", "/v1/leave", error(409, "no_leave", "another node is stopping"))
    s.admin.on("GET", "/v1/can-stop", {"can_stop": True, "reason": None})
    return ["--node", "2", "--wait", "1"]


@scenario("node restart", 9)
def _(s):
    s.admin.stop("node-3")
    return ["--rolling"]


def _measured(s, *pairs: int):
    async def run(_access, load, **_):
        result = Samples()
        result.acquire_ns = array("q", pairs)
        result.release_ns = array("q", pairs)
        result.took_ns = 1_000_000_000
        return report(load, result)

    s.patch.setattr("ticketing.cli.commands.bench._run", run)
    return []


scenario("bench", 0)(lambda s: _measured(s, 1_000_000, 2_000_000))


scenario("bench", 1)(lambda s: _measured(s))


@scenario("bench", 2)
def _(s):
    return ["--clients", "0"]


@scenario("bench", 7)
def _(s):
    fake_broker(s, ready=False)
    return []


@scenario("bench", 8)
def _(s):
    fake_broker(s, TicketError("auth", "the token is refused"))
    return []


test_exit_code = scenario.as_test()
