"""The checks of `ticketing doctor`. Each returns rows and prints nothing."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from ticketing.admin import power_cut
from ticketing.admin.client import Reply, site_of, statuses_of
from ticketing.admin.clocks import clock_report
from ticketing.admin.errors import DNS_HINT, AdminError
from ticketing.admin.health import (
    CERTIFICATE_WARNING_DAYS,
    DAY_MS,
    RENEWAL_HINT,
    cluster_health,
)
from ticketing.admin.names import connect, resolve, run_blocking
from ticketing.admin.ports import wrong_port
from ticketing.advice import Prose, cmd, joined
from ticketing.client.errors import TicketError
from ticketing.client.net.resolver import ResolveError
from ticketing.client.options.tls import context
from ticketing.config.check import check_certificate, check_path
from ticketing.config.credentials.exports import export_directory, exported_files
from ticketing.config.directory.cluster import ROTATION_PREFIX, ClusterDirectory, rotation_command
from ticketing.config.load import LoadedNode
from ticketing.config.replacement import unfinished_changes
from ticketing.inputs.addresses import is_name, parse_address
from ticketing.inputs.client_file import Access, AdminSettings
from ticketing.inputs.files import read_bytes
from ticketing.inputs.layout import JOURNAL_FILE
from ticketing.inputs.problems import ConfigError
from ticketing.inputs.values import parse_token, token_spellings
from ticketing.node.settings import NodeLimits
from ticketing.operate.diagnostics.down_nodes import (
    down_addresses,
    down_nodes,
    hidden_nodes,
    hidden_remedy,
)
from ticketing.operate.diagnostics.port_probe import connection_error, probe
from ticketing.paths import exists, is_file
from ticketing.reports.diagnosis import ClusterState, check_links, cut_off_nodes
from ticketing.reports.models import NodeStatus
from ticketing.reports.remedies import RestoreNode
from ticketing.server.fingerprints import loaded_secrets
from ticketing.units import MS

OK, WARN, FAIL, SKIP = "ok", "warn", "fail", "skip"

_REPORTED_ELSEWHERE = (
    "unreachable",
    "clock_wrong",
    "certificate_invalid",
    "certificate_expiring",
    "reload_failed",
    "auto_recover_differs",
    "auto_recover_blocked",
)
_PORT_S = 2.0
_SLOW_LOOKUP_S = 2.0


class Check(NamedTuple):
    """One row of the output: a finding about the cluster, or the result of a check of files and hosts."""

    check: str
    """`config`, `names`, `ports`, `nodes`, `tokens`, `certificates`, `clocks`, `versions`, `limits`, `state` or
    `recovery`.
    """
    subject: str
    verdict: str
    detail: Prose
    hint: Prose = ""
    predicate: bool = False
    """Whether `detail` continues a sentence that begins with the subject, as `is down` does."""

    def as_json(self) -> dict[str, str]:
        """Return the keys of JSON output."""
        return {key: str(value) for key, value in self._asdict().items() if key != "predicate"}


def files(folder: Path) -> list[Check]:
    """Check the content, consistency and permissions of the files in a cluster directory."""
    try:
        checked = check_path(folder)
    except ConfigError as error:
        return [Check("config", str(folder), FAIL, str(problem)) for problem in error.problems]
    found = []
    for one in checked:
        found += [Check("config", str(one.file), FAIL, str(problem)) for problem in one.problems]
        found += [Check("config", str(one.file), WARN, str(problem)) for problem in one.warnings]
        if not one.problems and not one.warnings:
            found.append(Check("config", str(one.file), OK, "valid and private"))
    key = folder / "ca" / "ca.key"
    if is_file(key) and key.stat().st_mode & 0o077:
        hint = cmd.shell("chmod 600")(key).unquoted
        found.append(Check("config", str(key), FAIL, "other users can read the CA key", hint))
    return found


def unfinished_operations(folder: Path) -> Iterator[Check]:
    """Warn about rotations, replacements and resizes that were started but not finished."""
    try:
        cluster = ClusterDirectory(folder)
    except ConfigError as error:
        yield Check("config", str(folder), FAIL, str(error), error.hint)
        return
    if exists(cluster.root / JOURNAL_FILE):
        yield Check(
            "config", str(folder), WARN, "a change was interrupted", "run the interrupted command again"
        )
    for kind in cluster.operations.rotations:
        subject, hint = (
            f"{kind.removeprefix(ROTATION_PREFIX)} rotation",
            "resume with " + rotation_command(kind),
        )
        yield Check("config", subject, WARN, "is unfinished", hint, predicate=True)
    for subject, command in unfinished_changes(cluster).items():
        hint = "resume with " + command + ", or add --undo"
        yield Check("config", subject, WARN, "is unfinished", hint, predicate=True)


def names(addresses: Iterable[str]) -> list[Check]:
    """Check that every host name resolves on this machine, and quickly."""

    async def check_all() -> list[Check]:
        hosts = dict.fromkeys(parse_address(address).host for address in addresses)
        return await asyncio.gather(*map(_name, filter(is_name, hosts)))

    return run_blocking(check_all())


async def _name(host: str) -> Check:
    began_s = time.monotonic()
    try:
        found = await resolve(host)
    except ResolveError as error:
        return Check("names", host, FAIL, str(error), DNS_HINT)
    if (took_s := time.monotonic() - began_s) >= _SLOW_LOOKUP_S:
        hint = "a name server in /etc/resolv.conf is probably down, which delays every new client"
        return Check("names", host, WARN, f"the DNS lookup took {took_s:.0f} s", hint)
    return Check("names", host, OK, ", ".join(dict.fromkeys(address[0] for _, address in found)))


def peer_ports(replies: Sequence[Reply]) -> Iterator[Check]:
    """Check each node's peer port. A failure is only a warning, because a firewall may exclude this machine."""
    for status in statuses_of(replies):
        if address := status.addresses.peer:
            subject = f"{status.place} {address}"
            try:
                connect(*parse_address(address), _PORT_S).close()
            except OSError as error:
                hint = "the other nodes must reach the peer port; this machine does not have to"
                yield Check("ports", subject, WARN, f"peer port: {connection_error(error)}", hint)
            else:
                yield Check("ports", subject, OK, "the peer port is open")


def client_ports(access: Access) -> Iterator[Check]:
    """Check that each client address is reachable, passes TLS verification and accepts the client token."""
    try:
        tls = context(access.tls, logging.getLogger("ticketing.quiet"))
    except TicketError as error:
        yield Check("certificates", access.tls, FAIL, str(error))
        return
    for address in access.addrs:
        probes = (probe(address, token, tls) for token in token_spellings(access.token))
        result = next((result for result in probes if result.outcome != "auth_failed"), None)
        if result is None:
            source = f"the token comes from {access.token_from}" if access.token else "no token is configured"
            hint: Prose = f"{source}; compare with " + cmd.TOKEN_LIST
            yield Check("tokens", address, FAIL, "the client token is refused", hint)
        elif result.outcome == "accepted":
            yield Check("ports", address, OK, "the client port accepts the token")
            if result.expires_ms is not None:
                yield _expiry(address, result.expires_ms)
        elif result.outcome == "tls":
            hint = "run " + cmd.CERT_SHOW + ", and check that the CA file belongs to this cluster"
            yield Check("certificates", address, FAIL, f"TLS failed: {result.detail}", hint)
        else:
            hint = "" if result.outcome == "unreachable" else "check that `tls` matches the node's setting"
            yield Check("ports", address, FAIL, f"client port: {result.detail or result.outcome}", hint)


def _expiry(subject: str, expires_ms: float) -> Check:
    days = int(expires_ms - time.time_ns() // MS) // DAY_MS
    if days >= CERTIFICATE_WARNING_DAYS:
        return Check("certificates", subject, OK, f"verified, expires in {days} days")
    verdict = WARN if days >= 0 else FAIL
    return Check("certificates", subject, verdict, f"expires in {days} days", RENEWAL_HINT)


def certificates(nodes: Sequence[LoadedNode]) -> Iterator[Check]:
    """Check the certificate files in the cluster directory."""
    for node in nodes:
        if node.settings.tls is not None:
            result = check_certificate(node)
            if result.error or result.expires_ms is None:
                hint = "run " + cmd.CERT_ROTATE + ", or get a new certificate from your own CA"
                yield Check("certificates", str(node.tls.certificate), FAIL, result.error, hint)
            else:
                yield _expiry(str(node.tls.certificate), result.expires_ms)


def secrets(nodes: Sequence[LoadedNode], access: Access, admin: AdminSettings | None) -> Iterator[Check]:
    """Check that the files in the cluster directory agree on tokens and peer secrets."""
    for kind in ("client_tokens", "peer_secrets", "admin_tokens") if nodes else ():
        subject = kind.replace("_", " ")
        values = {node.name: frozenset(loaded_secrets(node.settings)[kind]) for node in nodes}
        if len(set(values.values())) == 1:
            yield Check("tokens", subject, OK, f"equal in the files of {', '.join(values)}")
            continue
        listing = "; ".join(f"{name}: {', '.join(sorted(own)) or 'none'}" for name, own in values.items())
        verdict = WARN if frozenset.intersection(*values.values()) else FAIL
        hint = "make them equal with " + cmd.TOKEN_ADD + " or " + cmd.TOKEN_REMOVE
        yield Check("tokens", subject, verdict, f"differ between the nodes' files ({listing})", hint)
    users = [
        (
            Path(access.token_from).name,
            access.token,
            {n.name: (*n.settings.node.client_tokens, *dict(n.settings.node.named_tokens)) for n in nodes},
        )
    ]
    if admin is not None:
        users.append(
            (
                "admin.toml",
                admin.token,
                {n.name: (*n.settings.admin_tokens, *dict(n.settings.read_only_tokens)) for n in nodes},
            )
        )
    for source, token, accepted in users:
        missing = [name for name, own in accepted.items() if parse_token(token) not in map(parse_token, own)]
        if source and missing:
            detail = f"{source}'s token is not in the files of {', '.join(missing)}"
            yield Check("tokens", source, FAIL, detail, "compare with " + cmd.TOKEN_LIST)


def exports(folder: Path, node: LoadedNode) -> Iterator[Check]:
    """Warn about a named token's exported files if they have an old secret, CA or address."""
    for token in node.named_tokens:
        try:
            cluster = ClusterDirectory(folder)
            wanted = exported_files(cluster, node, token)
            if any(exists(path) and read_bytes(path) != content for path, content in wanted.items()):
                detail = f"{export_directory(cluster, token.name)} is out of date"
                hint = "run " + cmd.TOKEN_EXPORT + ", and give the directory to the token's users"
                yield Check("tokens", token.name, WARN, detail, hint)
        except ConfigError as error:
            yield Check("tokens", token.name, WARN, f"cannot check the exported files: {error}", error.hint)


def statuses(replies: Sequence[Reply], *, allow_future_domain: bool = False) -> Iterator[Check]:
    """Report each node's own status, then the health and diagnosis of the cluster."""
    health, down = cluster_health(replies, allow_future_domain=allow_future_domain), down_nodes(replies)
    cut_off = set(cut_off_nodes(statuses_of(replies)))
    causes = [
        each for each in health.findings if each.code in ("candidate", "cut_off") and cut_off & {*each.nodes}
    ]
    consequences = [each for each in health.findings if (down or causes) and each.code == "no_redundancy"]
    if health.diagnosis.state is ClusterState.MAJORITY_UNREACHABLE and not health.diagnosis.nodes:
        # No node is missing, so the network is the cause.
        consequences = [each for each in health.findings if each.code in ("not_serving", "candidate")]
        yield Check("nodes", "cluster", FAIL, health.diagnosis.summary, health.diagnosis.advice)
    for cause in causes:
        detail = joined("; ", [cause.problem, *(finding.message for finding in consequences)])
        yield Check("nodes", "cluster", FAIL, detail, cause.remedy)
    for reply in replies:
        if reply.status is not None:
            yield from _node_status(reply.name, reply.status, down | cut_off)
            yield from _missing_links(reply.name, reply.status, down | cut_off, replies)
        elif reply.name in down:
            detail = joined(
                "; ", [f"is down ({reply.error})", *(finding.message for finding in consequences)]
            )
            # Without a leader, a start may not be enough, and the diagnosis gives the advice.
            hint: Prose = RestoreNode(site_of(replies), reply.name) if health.served else ""
            yield Check("nodes", reply.name, FAIL, detail, hint, predicate=True)
        elif reply.error is not None:
            yield _no_response(reply.name, reply.error, replies)
    if health.served:
        yield Check("nodes", "cluster", OK, f"{health.leader} leads domain {health.domain}")
    for finding in health.findings:
        if finding.code not in _REPORTED_ELSEWHERE and finding not in (*causes, *consequences):
            hint = health.diagnosis.advice if finding.code == "not_serving" else ""
            yield Check("nodes", "cluster", WARN if finding.warning else FAIL, finding.message, hint)
    versions = sorted({str(status.version) for status in statuses_of(replies)})
    if len(versions) > 1:
        yield Check("versions", "nodes", WARN, f"differ: {', '.join(versions)}", "finish the upgrade")
    elif versions:
        yield Check("versions", "nodes", OK, f"all run {versions[0]}")


def _no_response(name: str, error: AdminError, replies: Sequence[Reply]) -> Check:
    hint = error.hint
    if not hint and not error.refused and name in hidden_nodes(replies):
        hint = hidden_remedy(name)
    return Check("nodes", name, FAIL, f"does not respond ({error})", hint, predicate=True)


def with_wrong_ports(found: Iterable[Check], replies: Sequence[Reply]) -> list[Check]:
    """Replace the failed check of a client address by its cause, if the address is a peer or admin port."""
    return [
        Check("ports", each.subject, FAIL, port.problem, port.remedy, predicate=True)
        if each.verdict == FAIL and (port := wrong_port(each.subject, replies))
        else each
        for each in found
    ]


def with_port_hints(found: Iterable[Check], replies: Sequence[Reply]) -> list[Check]:
    """Say what to do about each unreachable client port. If no node answers, the diagnosis says that instead."""
    running = {status.addresses.client: status.place for status in statuses_of(replies)}

    def hint(address: str) -> str:
        if address in running:
            return (
                f"{running[address]} is running, so check that no firewall blocks its client port, and that"
                " listen.client in its node.toml covers this address"
            )
        return "check that this is the client address of a running node, and that no firewall blocks it"

    return [
        each._replace(hint=hint(each.subject))
        if (each.check, each.verdict, each.hint) == ("ports", FAIL, "") and (running or not replies)
        else each
        for each in found
    ]


def without_down_addresses(found: Iterable[Check], replies: Sequence[Reply]) -> list[Check]:
    """Omit the closed ports of nodes that are down, and their names, which resolve only while a container runs."""
    addresses = down_addresses(replies)
    explained = {("ports", each) for each in addresses} | {
        ("names", each.rpartition(":")[0]) for each in addresses
    }
    return [each for each in found if each.verdict != FAIL or (each.check, each.subject) not in explained]


def recovery(replies: Sequence[Reply]) -> Iterator[Check]:
    """Say whether the cluster would recover by itself from a power cut now. The first finding is the answer."""
    running, hidden = statuses_of(replies), hidden_nodes(replies)
    unknown = [
        power_cut.Obstacle(f"this machine cannot check {name}", hidden_remedy(name), certain=False)
        for name in sorted(hidden)
    ]
    visible = [reply for reply in replies if reply.name not in hidden]
    obstacles = unknown + power_cut.obstacles(visible)
    if not running:
        return
    outlook = power_cut.majority_outlook(replies)
    if outlook is not None and (outlook.possible or not hidden):
        hint = "see docs/operations/quorum-loss.md#recover-with-a-majority" if outlook.obstacles else ""
        yield Check("recovery", "power cut", WARN if hint else OK, str(outlook), hint)
        if outlook.possible:
            return
    wait_s = power_cut.wait_s(running)
    wait = (
        f". It would then wait {wait_s} s, the longest recent lease, before it grants a lock"
        if wait_s
        else ""
    )
    if not obstacles:
        detail: Prose = (
            f"the cluster would recover by itself, once every node has started again on its host{wait}"
        )
        yield Check("recovery", "power cut", OK, detail)
    elif not any(status.standalone or power_cut.will_auto_recover(status) for status in running):
        # This is a valid choice, so it is no warning.
        detail = (
            "the cluster would need "
            + cmd.FORM
            + f", because auto_recover is not set{wait}. Recommended: {power_cut.SET_AUTO_RECOVER}"
        )
        yield Check("recovery", "power cut", OK, detail)
    else:
        verb = "would" if any(obstacle.certain for obstacle in obstacles) else "might"
        down = sorted(down_nodes(replies))
        without = f" without {', '.join(down)}" if down else ""
        yield Check("recovery", "power cut", WARN, f"the cluster {verb} not recover by itself{without}")
        for obstacle in unknown + power_cut.obstacles([reply for reply in visible if reply.name not in down]):
            yield Check("recovery", "power cut", WARN, obstacle.reason, obstacle.remedy)


def _node_status(name: str, status: NodeStatus, absent: set[str]) -> Iterator[Check]:
    """`absent` are the nodes that are down or cut off."""
    process = status.process
    for check, error in (("certificates", process.certificate_fault), ("config", process.reload_fault)):
        if error:
            yield Check(check, name, FAIL, error, "see the node's log")
    if process.certificate_ends_ms is not None and not process.certificate_fault:
        yield _expiry(name, process.certificate_ends_ms)
    limit = process.client_connections_max
    # Beside a node that is down, advice on a limit that is far away would read like the remedy.
    if limit is not None and (not absent or (process.client_connections or 0) >= limit // 2):
        hint = (
            "raise the open-file limit (LimitNOFILE, ulimit -n) to 65536; in a container, raise the container's too"
            if limit < NodeLimits().sessions
            else ""
        )
        yield Check("limits", name, WARN if hint else OK, f"descriptors for {limit} client connections", hint)
    if refused := status.counters.get("legacy_refused"):
        hint = "upgrade those clients; see UPGRADING.md#client-compatibility"
        yield Check(
            "versions", name, WARN, f"has refused {refused} legacy client sessions", hint, predicate=True
        )


def _missing_links(
    name: str, status: NodeStatus, absent: set[str], replies: Sequence[Reply]
) -> Iterator[Check]:
    """`absent` are the nodes that are down or cut off, which explains their missing links."""
    # A node that has moved is missing at its old address but linked at its new one.
    linked = [member.place for member in status.raft.members if member.linked]
    # During a resize, a node also dials some that are not in its list.
    configured = set() if name in absent else status.configured_names - absent
    if missing := [peer for peer in status.links.missing if peer in configured and peer not in linked]:
        ends = [each for each in statuses_of(replies) if each.place in (name, *missing)]
        hint = check_links(ends, site_of(replies).platform) + ", and look for refused links in their logs"
        yield Check("ports", name, FAIL, f"has no link to {', '.join(missing)}", hint, predicate=True)


def clocks(replies: Sequence[Reply], now_ms: int) -> Iterator[Check]:
    """Check the leader's clock measurements and this machine's clock."""
    # A clock cannot be measured without contact, and `statuses` reports that cause.
    absent = down_nodes(replies).union(cut_off_nodes(statuses_of(replies)))
    report = clock_report([reply for reply in replies if reply.status is not None], without=absent)
    for message in report.faults:
        yield Check("clocks", "leader", FAIL, message, "run " + cmd.CLOCK + " and check NTP on that host")
    if report.gate == "open" and report.delta_ms:
        yield Check("clocks", "leader", OK, f"a majority agrees to within {report.delta_ms / 2:g} ms")
    if readings := sorted(node.wall_ms for node in report.nodes if node.wall_ms is not None):
        offset_s = (now_ms - readings[len(readings) // 2]) / 1000
        hint = "run NTP here too: this clock dates certificates and permits" if abs(offset_s) > 5 else ""
        yield Check(
            "clocks",
            "this machine",
            WARN if hint else OK,
            f"is {offset_s:+.1f} s from the nodes",
            hint,
            predicate=True,
        )
