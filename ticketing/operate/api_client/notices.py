"""What applications suffer although the cluster serves, concluded from the evidence in the nodes' statuses.

Only a leader that no client reaches is a fault. The rest are notices, because a stranger can present a wrong token,
a long hold can be intended, and every rolling change of a setting passes through a difference.
"""

import json
from collections import Counter
from collections.abc import Iterator, Sequence

from ticketing.common.advice import Duration, Prose, cmd
from ticketing.operate.api_client.finding import Finding
from ticketing.operate.api_client.slow_nodes import slow_follower_findings, slow_leader_findings
from ticketing.protocol.fields import escaped
from ticketing.protocol.reports.models import LimitUse, NodeStatus, StuckKey

NOTICE_CODES = ("authentication_failing", "key_stuck", "near_limit", "few_descriptors", "settings_differ")

SHUT_OUT_MS = 15_000
"""A library finds a new leader sooner, even after its longest back-off (3.2 s) and an attempt that times out."""
WRONG_TOKENS_MIN = 3
WRONG_TOKENS_MS = 10_000
"""A node must see that many failures over at least this time. One mistyped token does not last so long."""
SOURCES_SHOWN = 3
NEAR_LIMIT = 0.9
"""The share of a limit from which it is announced. The alert TicketingNearLimit has the same."""

_REFUSED_AT = {
    "sessions": "new clients",
    "keys": "requests for further keys",
    "waiters_per_key": "further waiters for that key",
    "waiters_per_session": "further waiters of that session",
}

_SHARED_SETTINGS = ("limits.", "raft.")
"""The settings whose effect moves with the leadership. Those under `cluster` have findings of their own."""


def application_findings(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the fault and the notices. `leader` is the serving leader's status, or an empty one."""
    yield from _shut_out(leader, statuses)
    yield from slow_leader_findings(leader, statuses)
    yield from slow_follower_findings(leader, statuses)
    yield from _wrong_tokens(statuses)
    if leader.locks.stuck.key:
        yield _stuck(leader.locks.stuck)
    yield from _near_limits(statuses)
    yield from _few_descriptors(statuses)
    yield from _differing_settings(statuses)


def _shut_out(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Do not probe the port instead, because an operator's machine often cannot reach it."""
    witnesses = sorted(
        status.place
        for status in statuses
        if status.clients.present_ms >= SHUT_OUT_MS
        and (status.leader.place, status.seniority) == (leader.place, leader.seniority)
    )
    if witnesses and leader.clients.silent_ms >= SHUT_OUT_MS and not leader.stopping:
        problem = (
            f"clients are connected to {', '.join(witnesses)}, but none reaches the leader, {leader.place},"
            " so they get no locks"
        )
        remedy = (
            f"check that they can reach {leader.addresses.client} and have it in their addresses; until then,"
            " move the leadership with " + cmd.NODE_TRANSFER_LEADER(to=witnesses[0])
        )
        yield Finding("clients_shut_out", problem, nodes=(leader.place,), remedy=remedy)


def _wrong_tokens(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    runs = {status.place: run for status in statuses if (run := status.clients.wrong_tokens).count}
    if not any(
        run.count >= WRONG_TOKENS_MIN and run.first_ago_ms - run.last_ago_ms >= WRONG_TOKENS_MS
        for run in runs.values()
    ):
        return
    sources: Counter[str] = Counter()
    for run in runs.values():
        sources.update(run.sources)
    shown = ", ".join(_untrusted(source) for source, _ in sources.most_common(SOURCES_SHOWN))
    problem = (
        f"clients at {shown}{' and other addresses' * (len(sources) > SOURCES_SHOWN)} failed to authenticate"
        f" {sum(run.count for run in runs.values()):,} times"
        " in "
        + _duration(max(run.first_ago_ms for run in runs.values()))
        + ", most recently "
        + _duration(min(run.last_ago_ms for run in runs.values()))
        + " ago"
    )
    remedy = "give them the current client token, or close the client port to them if they are not yours"
    yield Finding("authentication_failing", problem, "notice", tuple(runs), remedy)


def _stuck(stuck: StuckKey) -> Finding:
    key = _untrusted(stuck.key)
    holder = _untrusted(stuck.name) if stuck.name else "one client"
    problem = (
        f"{stuck.timeouts:,} calls timed out in the last minute on the key {key},"
        f" which {holder} has held for " + _duration(stuck.held_ms)
    )
    typable = key == stuck.key and not key.startswith("-")
    command = cmd.LOCKS_SHOW(key) if typable else cmd.LOCKS_LIST(sort="queue")
    return Finding("key_stuck", problem, "notice", remedy="look at the holder with " + command)


def _near_limits(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield one notice for each limit, because a library has a session on every node."""
    near: dict[str, dict[str, LimitUse]] = {}
    for status in statuses:
        for name, limit in status.limits.items():
            if limit.max and limit.used / limit.max >= NEAR_LIMIT:
                near.setdefault(name, {})[status.place] = limit
    for name, nodes in near.items():
        uses = ", ".join(f"{limit.used:,} of {limit.max:,} on {node}" for node, limit in nodes.items())
        refused = _REFUSED_AT.get(name, "further waiters")
        if any(limit.used >= limit.max for limit in nodes.values()):
            problem = f"limits.{name} is reached ({uses}), so {refused} are refused"
        else:
            problem = f"limits.{name} is nearly reached ({uses}), so {refused} may soon be refused"
        yield Finding("near_limit", problem, "notice", tuple(nodes), limit_remedy(name))


def _few_descriptors(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    uses = {}
    for status in statuses:
        used, limit = status.process.client_connections or 0, status.process.client_connections_max
        if limit and used / limit >= NEAR_LIMIT:
            uses[status.place] = f"{used:,} of {limit:,} on {status.place}"
    if uses:
        problem = (
            f"client connections are using up the file descriptors ({', '.join(uses.values())}),"
            " and a node that has none left refuses new clients"
        )
        remedy = (
            "find the client with "
            + cmd.CLIENTS
            + ", or raise the open-file limit (see docs/operations/runbooks.md#ticketingconnectionsnearlimit)"
        )
        yield Finding("few_descriptors", problem, "notice", tuple(uses), remedy)


def limit_remedy(name: str) -> Prose:
    """Return how to find who uses up a setting of the table `limits`."""
    if name == "waiters_per_key":
        find = "find the key and its holder with " + cmd.LOCKS_LIST(sort="queue")
    else:
        find = "find the client with " + cmd.CLIENTS
    return find + ", or raise the setting (see docs/operations/runbooks.md#ticketingnearlimit)"


def _differing_settings(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    nodes_by_value: dict[str, dict[str, list[str]]] = {}
    for status in statuses:
        for key, value in status.process.settings.items():
            # A changed file has its own notice, and the node's next value is unknown.
            if key.startswith(_SHARED_SETTINGS) and key not in status.process.restart_needed:
                nodes_by_value.setdefault(key, {}).setdefault(json.dumps(value), []).append(status.place)
    for key, nodes in nodes_by_value.items():
        if len(nodes) > 1:
            values = "; ".join(f"{value} on {', '.join(names)}" for value, names in nodes.items())
            problem = f"{key} differs between the nodes ({values}), so its effect changes with the leader"
            usual = max(nodes, key=lambda value: len(nodes[value]))
            others = tuple(name for value, names in nodes.items() if value != usual for name in names)
            remedy = "choose one value, for example with " + cmd.CONFIG_SET(key, usual)
            yield Finding("settings_differ", problem, "notice", others, remedy)


def _untrusted(text: str) -> str:
    """Escape what a client chose. Backticks would make it look like one of our commands."""
    return escaped(text.encode()).replace("`", r"\x60")


def _duration(ms: float) -> Duration:
    if ms < 120_000:
        return Duration(ms, f"{ms / 1_000:.0f} s")
    return Duration(ms, f"{ms / 60_000:.0f} min" if ms < 7_200_000 else f"{ms / 3_600_000:,.0f} h")
