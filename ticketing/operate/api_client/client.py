"""The HTTP client for the admin API, shared by the commands and the dashboard.

`AdminClient` is asynchronous, and the module's functions wrap it for blocking callers.
"""

import asyncio
import getpass
import json
import os
import socket
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple, Self
from urllib.parse import quote, urlencode

import msgspec

from ticketing import __version__
from ticketing.common.advice import Prose, joined, prose_of
from ticketing.common.advice.programs import KUBECTL
from ticketing.common.inputs.addresses import is_loopback, parse_address
from ticketing.common.inputs.client_file import AdminSettings, are_foreign
from ticketing.common.inputs.values import cluster_id_problem
from ticketing.common.tls_errors import has_expired
from ticketing.operate.api_client import names, port_forward
from ticketing.operate.api_client.errors import (
    DNS_HINT,
    EXPIRED_HINT,
    AdminError,
    CertificateExpiredError,
    NameNotResolvedError,
    NotListeningError,
    OtherClusterError,
    tls_reason,
    with_commands,
)
from ticketing.operate.api_client.transport import ConnectFailedError, NotHttpError, Pool, Response
from ticketing.operate.api_client.trust import Trust
from ticketing.protocol.fields import CLUSTER_HEADER
from ticketing.protocol.reports.diagnosis import ClusterState, Diagnosis, diagnose
from ticketing.protocol.reports.models import ErrorBody, Model, NodeStatus, parse
from ticketing.protocol.reports.platforms import Platform, Site, UnfinishedChange, in_pod

RESPONSE_BYTES_MAX = 16 << 20
"""Far more than the largest page of a list."""
LINE_BYTES_MAX = 1 << 20

TIMEOUT_S = 3.0
STREAM_SILENCE_S = 10.0
"""A node writes to an event stream at least every three seconds."""

OPERATOR_CHARS_MAX = 128
_STRAGGLERS_S = 0.1
_STALE_FILE = (401, 421)
"""The HTTP statuses for a wrong token and for another cluster's ID. The file may have newer ones."""
_UNDECODABLE = msgspec.DecodeError, RecursionError, UnicodeError


@dataclass
class ExpectedCluster:
    """Decides whose nodes a command uses. All of its clients share this object."""

    cluster_id: str = ""
    """The ID in the command's file, or else that of the first node that accepted its token."""

    def check(self, address: str, response: Response) -> None:
        """Raise `OtherClusterError` if another cluster's node has responded. A node without an ID passes."""
        theirs = response.header(CLUSTER_HEADER)
        if cluster_id_problem(theirs):
            return
        if are_foreign(self.cluster_id, theirs):
            raise OtherClusterError(address, theirs, self.cluster_id)
        if response.status < 300:
            self.cluster_id = theirs


@dataclass(repr=False)
class AdminFile:
    """Where a command finds the next admin token, or a node's next address. All of its clients share this object."""

    last: AdminSettings
    read_again: Callable[[AdminSettings], AdminSettings | None]
    """Returns None if the file is unusable, or describes another cluster than its argument does."""
    adopted: str = ""
    """The token that has replaced the command's first one."""

    def read(self, expected: ExpectedCluster) -> AdminSettings:
        """Return the file's present settings, or else its last usable ones. A usable file's ID becomes `expected`."""
        if now := self.read_again(self.last._replace(cluster_id=expected.cluster_id)):
            self.last, expected.cluster_id = now, now.cluster_id or expected.cluster_id
        return self.last


class AdminAccess(NamedTuple):
    """How to reach the admin API of a cluster."""

    nodes: tuple[tuple[str, str], ...]
    """Node names and admin addresses, in configured order."""
    token: str
    tls: str = "off"
    """A TLS mode as in `client.toml`, or the absolute path of a CA file."""
    logins: Mapping[str, str] = {}
    """As in `Site`. They are only for advice."""
    file: AdminFile | None = None
    unfinished: Callable[[], tuple[UnfinishedChange, ...]] = tuple
    """Reads the changes that the cluster directory has begun. They too are only for advice."""
    expected: ExpectedCluster | None = None
    """Without it, each client uses the first cluster that it meets."""

    @classmethod
    def of(cls, settings: AdminSettings) -> AdminAccess:
        """Return the access that `admin.toml` describes."""
        return cls(
            settings.nodes,
            settings.token,
            settings.tls,
            settings.logins,
            expected=ExpectedCluster(settings.cluster_id),
        )

    def current(self) -> AdminAccess:
        """Return this access with the nodes that its file lists now. Call it at each refresh."""
        if self.file is None:
            return self
        now = self.file.read(self.expected or ExpectedCluster())
        return self._replace(nodes=now.nodes, logins=now.logins)

    def failure(self, name: str, address: str, error: AdminError) -> Reply:
        """Return the reply that stands for a failed request."""
        return Reply(name, address, None, error, self.logins.get(name, ""))

    def trusts(self, address: str) -> bool:
        """Whether the admin token may be sent to an address that a node reported.

        The address must be configured, verified by TLS, or on this machine.
        """
        try:
            host = parse_address(address).host
        except ValueError:
            return False
        verified = self.tls not in ("off", "insecure-skip-verify")
        return verified or is_loopback(host) or any(address == known for _, known in self.nodes)


@dataclass(frozen=True)
class Reply:
    """One node's response to a request, or the reason why there is none."""

    name: str
    address: str
    body: dict[str, Any] | None
    error: AdminError | None = None
    login: str = ""
    """With an error, the node's entry in `AdminAccess.logins`."""
    unfinished: tuple[UnfinishedChange, ...] = ()
    """The result of `AdminAccess.unfinished` at the time of the request."""

    @cached_property
    def status(self) -> NodeStatus | None:
        """The parsed body of a `/v1/status` request."""
        return None if self.body is None else parse(NodeStatus, self.body)


class AdminClient:
    """A connection pool for one cluster. Use it on one event loop and close it with `aclose` or `async with`."""

    def __init__(self, access: AdminAccess) -> None:
        """Raise `AdminError` if the CA file is unusable."""
        self.access = access
        self._file = access.file
        self._expected = access.expected or ExpectedCluster()
        self._fixed_headers = {
            "User-Agent": f"ticketing/{__version__}",
            "Accept": "application/json",
            "Accept-Encoding": "identity",  # Without this header, a proxy may compress the response.
            "Ticketing-Operator": operator(),
        }
        self._pool = Pool(None if access.tls == "off" else Trust(access.tls).context, self._headers)

    def _headers(self) -> dict[str, str]:
        """A node does not act on a request that names another cluster."""
        changing = {
            "Authorization": self.token and f"Bearer {self.token}",
            CLUSTER_HEADER: self._expected.cluster_id,
        }
        return self._fixed_headers | {name: value for name, value in changing.items() if value}

    @property
    def token(self) -> str:
        """The admin token of the next request."""
        return (self._file.adopted if self._file else "") or self.access.token

    def token_after(self, used: str) -> str:
        """Return the token that has replaced `used` in its file, or ""."""
        found = self._file.read(self._expected).token if self._file else ""
        return "" if found == used else found

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close all connections."""
        await self._pool.aclose()

    async def call(
        self, address: str, method: str, path: str, body: object = None, *, timeout_s: float = TIMEOUT_S
    ) -> dict[str, Any]:
        """Send one request and return its JSON object, or raise `AdminError`. `path` must be percent-encoded."""
        async with self._request(address, method, path, body, timeout_s) as response:
            return await _read_object(address, response)

    async def read[M: Model](self, address: str, path: str, model: type[M], *, timeout_s: float) -> M:
        """GET a large object, as `parse` after `call` would. An object that fits `model` is decoded only once."""
        async with self._request(address, "GET", path, None, timeout_s) as response:
            content = await _read_body(address, response)
            if response.status < 300:
                with suppress(*_UNDECODABLE):
                    return msgspec.json.decode(content, type=model)
            return parse(model, _object_of(address, response.status, content))

    async def text(self, address: str, path: str) -> str:
        """GET a page that is not JSON, or raise `AdminError`."""
        async with self._request(address, "GET", path, None, TIMEOUT_S) as response:
            if response.status != 200:
                await _read_object(address, response)
            return (await _read_body(address, response)).decode(errors="replace")

    async def call_all(self, path: str, *, timeout_s: float = TIMEOUT_S) -> list[Reply]:
        """GET `path` from every node concurrently. Return the replies in configured order."""
        replies = await asyncio.gather(
            *(self.reply(*node, path, timeout_s=timeout_s) for node in self.access.nodes)
        )
        unfinished = self.access.unfinished()
        return [replace(reply, unfinished=unfinished) for reply in replies]

    async def reply(self, name: str, address: str, path: str, *, timeout_s: float = TIMEOUT_S) -> Reply:
        """GET `path` from one node. A failure is part of the reply."""
        try:
            return Reply(name, address, await self.call(address, "GET", path, timeout_s=timeout_s))
        except AdminError as error:
            return self.access.failure(name, address, error)

    async def call_leader(
        self, address: str, method: str, path: str, body: object = None, *, timeout_s: float = TIMEOUT_S
    ) -> tuple[str, dict[str, Any]]:
        """Like `call`, but follow one redirect to a trusted leader. Return the responding address and the object."""
        try:
            return address, await self.call(address, method, path, body, timeout_s=timeout_s)
        except AdminError as error:
            leader = str((error.leader or {}).get("admin") or address)
            if error.code != "not_leader" or leader == address or not self.access.trusts(leader):
                raise
        try:
            return leader, await self.call(leader, method, path, body, timeout_s=timeout_s)
        except AdminError as error:
            if error.code not in ("unreachable", "not_leader"):
                raise
            raise AdminError("no_leader", prose_of(error) + " (reported as the leader)") from None

    async def lines(self, address: str, path: str) -> AsyncGenerator[bytes]:
        """Yield the lines of a streaming response. Raise `AdminError` when it closes or falls silent."""
        async with self._request(address, "GET", path, None, STREAM_SILENCE_S, stream=True) as response:
            if response.status != 200:
                await _read_object(address, response)
            rest = b""
            while chunk := await response.read():
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    yield line + b"\n"
                if len(rest) > LINE_BYTES_MAX:
                    raise _invalid_response(address, f"a line of more than {LINE_BYTES_MAX} bytes")
        raise AdminError("unreachable", "the stream closed", address=address)

    @asynccontextmanager
    async def _request(
        self, address: str, method: str, path: str, body: object, timeout_s: float, *, stream: bool = False
    ) -> AsyncIterator[Response]:
        await _prepare_name(address)
        content = b"" if body is None else json.dumps(body).encode()
        try:
            # A command is not repeated, because the file may now belong to a new cluster at the same addresses.
            for may_repeat in (method == "GET", False):
                used, used_id = self.token, self._expected.cluster_id
                async with self._pool.request(
                    address, method, path, content, timeout_s, stream=stream
                ) as response:
                    if response.status in _STALE_FILE and may_repeat and self._file:
                        token = self.token_after(used)
                        self._file.adopted = token or self._file.adopted
                        if token or self._expected.cluster_id != used_id:
                            continue
                    self._expected.check(address, response)
                    yield response
                    return
        except TimeoutError:
            raise AdminError("unreachable", f"no answer within {timeout_s:.3g} s", address=address) from None
        except ConnectFailedError as error:
            cause, message = error.__cause__, _connect_reason(error.__cause__)
            if has_expired(cause):
                raise CertificateExpiredError("tls", message, EXPIRED_HINT, address=address) from None
            if isinstance(cause, ConnectionRefusedError):
                raise NotListeningError("unreachable", message, address=address) from None
            code = "tls" if isinstance(cause, ssl.SSLError) else "unreachable"
            raise AdminError(code, message, address=address) from None
        except NotHttpError:
            raise _invalid_response(address, "expected HTTP") from None
        except OSError, ValueError:
            raise AdminError("unreachable", "the connection was lost", address=address) from None


def run_blocking[T](access: AdminAccess, work: Callable[[AdminClient], Awaitable[T]]) -> T:
    """Run `work` with a new client on a private event loop and return its result."""

    async def main() -> T:
        async with AdminClient(access) as client:
            return await work(client)

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1) as pool:  # Event loops cannot nest in one thread.
            return pool.submit(lambda: run_blocking(access, work)).result()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(main())


def call(
    access: AdminAccess,
    address: str,
    method: str,
    path: str,
    body: object = None,
    *,
    timeout_s: float = TIMEOUT_S,
) -> dict[str, Any]:
    """Blocking form of `AdminClient.call`."""
    return run_blocking(access, lambda client: client.call(address, method, path, body, timeout_s=timeout_s))


def call_all(access: AdminAccess, path: str, *, timeout_s: float = TIMEOUT_S) -> list[Reply]:
    """Blocking form of `AdminClient.call_all`. An unusable CA file is reported as every node's error."""
    try:
        return run_blocking(access, lambda client: client.call_all(path, timeout_s=timeout_s))
    except AdminError as error:
        return [access.failure(name, address, error) for name, address in access.nodes]


def fetch_status(access: AdminAccess, address: str, *, timeout_s: float = TIMEOUT_S) -> NodeStatus:
    """Request one node's status, or raise `AdminError`."""
    return parse(NodeStatus, call(access, address, "GET", "/v1/status", timeout_s=timeout_s))


def fetch_statuses(access: AdminAccess, *, timeout_s: float = TIMEOUT_S) -> list[Reply]:
    """Request every node's status."""
    return call_all(access, "/v1/status", timeout_s=timeout_s)


def first_statuses(access: AdminAccess) -> list[NodeStatus]:
    """Return the statuses that arrive with the first one, without waiting for a dead host."""

    async def fetch(client: AdminClient) -> list[NodeStatus]:
        tasks = [asyncio.create_task(client.reply(*node, "/v1/status")) for node in access.nodes]
        for finished in asyncio.as_completed(tasks):
            if (await finished).status is not None:
                await asyncio.wait(tasks, timeout=_STRAGGLERS_S)
                break
        for task in tasks:
            task.cancel()
        replies = await asyncio.gather(*tasks, return_exceptions=True)
        return statuses_of(reply for reply in replies if isinstance(reply, Reply))

    try:
        return run_blocking(access, fetch)
    except AdminError:  # The CA file is unusable, which the command's own request reports.
        return []


def statuses_of(replies: Iterable[Reply]) -> list[NodeStatus]:
    """Return the statuses of the nodes that responded."""
    return [reply.status for reply in replies if reply.status is not None]


def platform_of(replies: Iterable[Reply]) -> Platform:
    """Return where the nodes run."""
    return Platform.of(reply.address for reply in replies)


def site_of(replies: Sequence[Reply]) -> Site:
    """Return where the nodes run, how to log in to the hosts of silent ones, and which changes are unfinished."""
    logins = {reply.name: reply.login for reply in replies if reply.login}
    site = Site.of({reply.name: reply.address for reply in replies}, logins)
    return site._replace(unfinished=next((reply.unfinished for reply in replies if reply.unfinished), ()))


def any_expired(replies: Iterable[Reply]) -> bool:
    """Return whether a request failed because a certificate has expired."""
    return any(isinstance(reply.error, CertificateExpiredError) for reply in replies)


def diagnose_replies(replies: Sequence[Reply]) -> Diagnosis:
    """Diagnose a cluster from the result of `fetch_statuses`."""
    if replies and all(isinstance(reply.error, NameNotResolvedError) for reply in replies):
        hint = _dns_hint(replies[0].address)
        advice = f"{hint[0].upper()}{hint[1:]}."
        return Diagnosis(ClusterState.NO_RESPONSE, "the DNS lookup of every node's name failed", advice)
    if not statuses_of(replies) and any_expired(replies):
        cause = "a certificate has expired, so new connections fail"
        return Diagnosis(ClusterState.NO_RESPONSE, cause, "To fix that, " + EXPIRED_HINT + ".")
    return diagnose(
        statuses_of(replies),
        [reply.name for reply in replies],
        site=site_of(replies),
        read=with_commands,
    )


def reasons_of(replies: Iterable[Reply]) -> Prose:
    """Say why each of these nodes failed."""
    return joined("; ", (f"{reply.name} " + prose_of(reply.error) for reply in replies if reply.error))


def require_any(replies: list[Reply]) -> list[Reply]:
    """Return `replies`, or raise `AdminError` with each node's reason if no node responded."""
    if any(reply.body is not None for reply in replies):
        return replies
    reasons = reasons_of(replies)
    if any_expired(replies):
        raise AdminError("tls", "a certificate has expired: " + reasons, EXPIRED_HINT)
    for reply in replies:
        if isinstance(reply.error, OtherClusterError):
            raise AdminError(reply.error.code, "another cluster responds: " + reasons, reply.error.hint)
    for reply in replies:
        if reply.error is not None and reply.error.refused:
            hint = reply.error.hint or "check that the token and the CA in admin.toml belong to this cluster"
            raise AdminError(reply.error.code, "authentication failed: " + reasons, hint)
    raise AdminError("unreachable", "no node responds: " + reasons, diagnose_replies(replies).advice)


def with_query(path: str, query: Mapping[str, object]) -> str:
    """Append query parameters to `path`, omitting empty ones."""
    given = {name: value for name, value in query.items() if value not in (None, "")}
    return f"{path}?{urlencode(given, quote_via=quote, errors='surrogateescape')}" if given else path


def operator() -> str:
    """Return `user@host`, the name that nodes write to their audit logs."""
    try:
        user = getpass.getuser()
    except KeyError, OSError, ImportError:
        user = str(os.getuid())
    name = f"{user}@{socket.gethostname()}"[:OPERATOR_CHARS_MAX]
    return "".join(char if " " <= char <= "~" else "?" for char in name)


async def _prepare_name(address: str) -> None:
    host, port = parse_address(address)
    forwarded = port_forward.is_forwarded(host)
    try:
        await (
            asyncio.to_thread(port_forward.forwarded_port, host, port) if forwarded else names.prepare(host)
        )
    except OSError as error:
        if forwarded:
            raise AdminError("unreachable", str(error), address=address) from None
        raise NameNotResolvedError("unreachable", str(error), _dns_hint(address), address=address) from None


def _dns_hint(address: str) -> str:
    if Platform.of([address]) is Platform.KUBERNETES and not in_pod():
        return f"outside Kubernetes, set {KUBECTL}=kubectl to reach the pods through kubectl"
    return DNS_HINT


async def _read_body(address: str, response: Response) -> bytearray:
    content = bytearray()
    while chunk := await response.read():
        content += chunk
        if len(content) > RESPONSE_BYTES_MAX:
            raise _invalid_response(address, f"more than {RESPONSE_BYTES_MAX} bytes")
    return content


async def _read_object(address: str, response: Response) -> dict[str, Any]:
    return _object_of(address, response.status, await _read_body(address, response))


def _object_of(address: str, status: int, content: bytearray) -> dict[str, Any]:
    try:
        value = msgspec.json.decode(content, type=dict[str, Any])
    except _UNDECODABLE:
        raise _invalid_response(address, "expected a JSON object") from None
    if status < 300:
        return value
    error = parse(ErrorBody, value.get("error"))
    if not error.code:
        raise _invalid_response(address, f"HTTP status {status}")
    message, hint = map(with_commands, (error.message or error.code, error.hint))
    raise AdminError(error.code, message, hint, error.leader, error.reason, address=address)


def _invalid_response(address: str, reason: str) -> AdminError:
    message = f"invalid admin API response: {reason}"
    return AdminError("not_an_admin_plane", message, "check the address in admin.toml", address=address)


def _connect_reason(error: BaseException | None) -> str:
    if isinstance(error, ssl.SSLError):
        return f"TLS failed: {tls_reason(error)}"
    # asyncio replaces the system's message with a longer one.
    return (
        os.strerror(error.errno).lower() if isinstance(error, OSError) and error.errno else "cannot connect"
    )
