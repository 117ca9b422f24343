"""Explain why a cluster does not grant locks, and what the operator should do next.

Node logs, `status`, `doctor`, `top`, `acquire` and `node start` all show the result of `diagnose`.

A node sees only its own links, and a silent node may have exited, be paused or be cut off. The rule is therefore to
name the mildest state that the statuses allow, and to call the majority lost only if too few voters can be left. The
cases come in this order, and the first that applies decides:

1. `_diagnose`: no node answers, a majority is connected, or a clock check or a start explains the silence.
2. `_without_majority`: the nodes are already recovering or forming a domain, or must be admitted to one.
3. `_majority_absent`: enough voters may still have the locks, but they are stopped, cut off or silent.
4. `_majority_gone`: too many have lost the locks, and the cluster's settings decide how it recovers.

Invariant: advice that mentions `ticketing form` states its precondition first. A status cannot prove that an old
process has exited, and a new domain beside a surviving old majority would give one key to two clients.
"""

import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec

from ticketing.common.advice import Duration, NextStep, Phrase, Prose, capitalized, cmd, screen_of
from ticketing.protocol.reports.models import MajorityStatus, MembershipStatus, NodeStatus
from ticketing.protocol.reports.platforms import Platform, Site
from ticketing.protocol.reports.remedies import (
    START_ALL,
    CheckLinks,
    ReplaceIfGone,
    StartNodes,
    finish_change,
)

NO_OLD_NODE = "no old node is still running"
FORM_PRECONDITION = f"make sure that {NO_OLD_NODE} on any host, even paused or cut off"
FIRST_PRECONDITION = "no client is still working under an old lease"
_FORM_ADVICE = f"{FORM_PRECONDITION}, then run " + cmd.FORM
_CHECK_NETWORK = "check the network with " + cmd.DOCTOR
_UNKNOWN_SITE = Site()
_WATCH = cmd.STATUS(watch=True)
_COUNTDOWN = NextStep(
    "Wait, and follow the countdown with " + cmd.STATUS + ".", "Wait, and follow the countdown:", _WATCH
)


class ClusterState(StrEnum):
    """Whether a cluster grants locks, and if not, why. The values appear in JSON output."""

    SERVING = "serving"
    NO_RESPONSE = "no_response"
    WAITING_FOR_NODES = "waiting_for_nodes"
    ELECTING = "electing"
    MAJORITY_UNREACHABLE = "majority_unreachable"
    MAJORITY_STOPPED = "majority_stopped"
    MAJORITY_LOST = "majority_lost"
    WAITING_FOR_LEASES = "waiting_for_leases"
    CLOCKS_APART = "clocks_apart"


class Diagnosis(msgspec.Struct, frozen=True):
    """The state of a cluster, its cause and the next step."""

    state: ClusterState
    cause: Prose
    steps: Prose = ""
    """The next steps with their preconditions."""
    remaining_s: float = 0
    """Seconds until the old leases have expired."""
    nodes: frozenset[str] = frozenset()
    """The nodes that the cluster is waiting for."""
    last_resort: ReplaceIfGone | None = None
    """What to do if one of those never returns."""

    @property
    def advice(self) -> Prose:
        """What to do. Show this to people, never `command` alone."""
        if self.last_resort is None:
            return self.steps
        text = self.steps + " " + capitalized(self.last_resort) + "."
        return NextStep(text, *screen_of(capitalized(self.last_resort.aside()) + ". " + self.steps))

    @property
    def title(self) -> str:
        """The state in words."""
        return self.state.replace("_", " ")

    @property
    def summary(self) -> Prose:
        """The state and its cause in one line."""
        return f"{self.title}: " + self.cause

    @property
    def prose(self) -> Prose:
        """The summary and the advice."""
        return self.summary + "." + (self.advice and " " + self.advice)

    @property
    def command(self) -> str:
        """The first command in `advice`."""
        command = Phrase(self.advice).command
        return command.line() if command else ""

    def as_json(self) -> dict[str, object]:
        """Return the keys of JSON output."""
        texts = {"state": self.state, "cause": self.cause, "advice": self.advice, "command": self.command}
        return {key: str(text) for key, text in texts.items()} | {"remaining_s": self.remaining_s}


def clock_time(unix_ms: float) -> str:
    """Format a time within the next day, for readers in any time zone."""
    return time.strftime("%H:%M:%S UTC", time.gmtime(unix_ms / 1000))


def serving_leader(statuses: Iterable[NodeStatus]) -> NodeStatus | None:
    """Return the serving leader of the newest domain and term. A deposed leader may not have noticed yet."""
    serving = (status for status in statuses if status.serving)
    return max(serving, key=lambda status: status.seniority, default=None)


def diagnose(
    statuses: Iterable[NodeStatus],
    nodes: Iterable[str] = (),
    *,
    site: Site = _UNKNOWN_SITE,
    read: Callable[[str], Prose] = str,
) -> Diagnosis:
    """Diagnose a cluster from the statuses of any number of its nodes.

    Args:
        statuses: The statuses at hand. A node without a status is not assumed to be down.
        nodes: The configured node names, if the caller knows them.
        site: Where the nodes are configured to run.
        read: Finds the commands in a text that a node sent, for a caller that points them at a cluster.

    """
    found = _diagnose(list(statuses), nodes, site, read)
    forming = next((change for change in site.unfinished if change.forms), None)
    if forming and found.nodes and not found.remaining_s:
        # That command knows which installation to start, and forms the domain itself.
        return msgspec.structs.replace(found, steps=NextStep(found.steps, *finish_change(forming).screen))
    return found


class _Evidence(NamedTuple):
    """What is known about a cluster whose nodes report no majority."""

    known: list[NodeStatus]
    memberships: list[MembershipStatus]
    """One for each status in `known`."""
    view: NodeStatus | None
    """The best-informed member, if any status is from a member."""
    names: set[str]
    """The configured nodes."""
    running: set[str]
    """The nodes that have answered, or that have a link to one of those."""
    site: Site
    read: Callable[[str], Prose]

    @property
    def missing(self) -> set[str]:
        return self.names - self.running

    @property
    def majorities(self) -> list[MajorityStatus]:
        """The reports of the nodes that run with `recover_with = "majority"`."""
        return [each.majority for each in self.memberships if each.majority is not None]


def _diagnose(
    known: list[NodeStatus],
    nodes: Iterable[str],
    site: Site,
    read: Callable[[str], Prose],
) -> Diagnosis:
    if not known:
        return _no_response(set(nodes), site)

    view = _best_view(known)
    if view is not None and (found := _with_majority(view, known)):
        return found

    # All nodes run, but no domain forms until a chrony check passes.
    names = set(nodes).union(*(status.configured_names for status in known))
    running = {name for status in known for name in (status.place, *status.links.formats)}
    if view is None and names <= running and all(status.clock.gate == "closed" for status in known):
        return _clocks_apart(known[0])

    if any(status.standalone for status in known):
        return _wait(ClusterState.ELECTING, "the node is starting")

    # `node start --all` cannot vouch for a process on another host.
    if site.platform is Platform.LOCAL and any(status.process.moved_here for status in known):
        site = site._replace(platform=Platform.HOSTS)
    memberships = [status.membership for status in known]
    return _without_majority(_Evidence(known, memberships, view, names, running, site, read))


def _without_majority(seen: _Evidence) -> Diagnosis:
    known, memberships, view = seen.known, seen.memberships, seen.view

    # A majority has begun to recover, and waits for old leases.
    if countdowns := [each.recovers_in_s for each in seen.majorities if each.recovers_in_s is not None]:
        return _majority_waits(min(countdowns), seen.missing)

    # The nodes are forming a domain, for the first time or because an operator has asked for one.
    member_peers = {name for membership in memberships for name in membership.peers_in_domain}
    member_peers -= {status.place for status in known}
    no_member = view is None and not member_peers
    first_start = no_member and all(membership.has_permit for membership in memberships)
    if first_start or any(membership.forming for membership in memberships):
        obstacles = _obstacles([status.membership for status in known], seen.read)
        found = _bootstrapping(known, obstacles, StartNodes(seen.site, seen.missing, first=first_start))
        return found if first_start else _with_last_resort(found, seen.site)

    # Only outsiders have answered, but they have links to a majority that can admit them.
    if view is None and _is_majority(member_peers, seen.names):
        cause = f"{_list(status.place for status in known)} must be admitted by {_list(member_peers)}"
        return _wait(ClusterState.WAITING_FOR_NODES, cause)

    # A lost voter no longer has the locks, whereas a silent one may.
    if view is None:
        voters, lost, silent = seen.names, seen.running - member_peers, seen.missing
    else:
        voters = {voter.place for voter in view.raft.voters} or seen.names
        lost, silent = _lost_voters(view, known), _silent_voters(view) or seen.missing
    if _is_majority(voters - lost, voters):
        return _majority_absent(seen, voters, lost, silent)
    return _with_last_resort(_majority_gone(seen, lost), seen.site)


def _majority_absent(seen: _Evidence, voters: set[str], lost: set[str], silent: set[str]) -> Diagnosis:
    present = voters - lost - silent

    # Starting the voters that have saved their state would restore the majority.
    stopped = _stopped_voters(seen.memberships, voters - lost - seen.running)
    if stopped and _is_majority(present | stopped.keys(), voters):
        return majority_stopped(stopped, site=seen.site)

    # Enough silent voters answer the operator, so only their links are broken.
    cut_off = [status for status in seen.known if status.place in silent - lost]
    if seen.view and cut_off and _is_majority(present | {each.place for each in cut_off}, voters):
        return _majority_cut_off(seen.view, cut_off, voters, seen.site)

    # Nothing shows what has become of the silent voters.
    return _with_last_resort(_majority_unreachable(silent - lost, seen.known, voters, seen.site), seen.site)


def _majority_gone(seen: _Evidence, lost: set[str]) -> Diagnosis:
    cause = _loss(lost, seen.known, unproven=lost & seen.missing)

    # The nodes recover by themselves once a majority is back.
    if len(seen.majorities) == len(seen.memberships):
        obstacles = _obstacles(seen.majorities[:1], seen.read)
        return _majority_incomplete(cause, obstacles, seen.missing, seen.site)

    # The nodes recover by themselves once all are back.
    if all(membership.auto_recover for membership in seen.memberships):
        return _recovering(cause, _obstacles(seen.memberships, seen.read), seen.missing, seen.site)

    # Only an operator can form a new domain.
    return _majority_lost(cause, seen.missing, seen.site)


def _loss(lost: set[str], statuses: Sequence[NodeStatus], *, unproven: set[str]) -> str:
    """Say who has lost the state. The `unproven` nodes only refuse connections, as a firewall can too."""
    cause = f"{_list(lost)} no longer hold the in-memory lock state"
    if unproven:
        cause += f" (but {_list(unproven)} may still be running, if a firewall refuses the connections)"
    for status in statuses:
        if status.place in lost and status.process.not_resumed:
            return (
                cause + f" ({status.place} discarded its saved state, because {status.process.not_resumed})"
            )
    return cause


def _with_last_resort(diagnosis: Diagnosis, site: Site) -> Diagnosis:
    """Add the way on without a host that stays away. `replace --form` states its own precondition, and asks."""
    if site.platform is Platform.LOCAL or not diagnosis.nodes:
        return diagnosis
    return msgspec.structs.replace(diagnosis, last_resort=ReplaceIfGone(site.platform, min(diagnosis.nodes)))


def _best_view(statuses: Sequence[NodeStatus]) -> NodeStatus | None:
    """Return the best-informed member of the newest domain."""
    leader = serving_leader(statuses)
    if leader is not None and _reaches_majority(leader):
        return leader
    return max(
        (status for status in statuses if status.domain or status.serving),
        key=lambda status: (status.seniority[0], _reaches_majority(status), status.role == "leader"),
        default=None,
    )


def _with_majority(view: NodeStatus, statuses: Sequence[NodeStatus]) -> Diagnosis | None:
    """Diagnose a domain that has a majority. Return None if it has none."""
    # A follower's report about its leader counts only when the leader's own status is not at hand.
    excluded = {"", *view.links.missing, *(status.place for status in statuses)}
    if view.leader_serves and view.leader.place not in excluded:
        # Only the leader's gate decides on grants, and a follower cannot see it.
        clocks = ", but " + _clocks_apart(view).cause if view.clock.gate == "closed" else ""
        return Diagnosis(ClusterState.SERVING, f"{view.leader.place} is the leader" + clocks)
    # This precedes the clock check, because a leader without a majority also closes its clock gate.
    if not _reaches_majority(view):
        return None
    if view.serving and view.clock.gate == "closed":
        return _clocks_apart(view)
    if view.serving:
        return Diagnosis(ClusterState.SERVING, f"{view.place} is the leader")
    if view.serves_in_s > 0:
        shortcut = f"If you are sure that {FIRST_PRECONDITION}, " + cmd.FORM(first=True) + " ends the wait."
        advice = NextStep(_COUNTDOWN + " " + shortcut, shortcut + " Otherwise, follow the countdown:", _WATCH)
        return Diagnosis(
            ClusterState.WAITING_FOR_LEASES,
            "leases from before the restart may still be valid; serving starts in "
            + _time_left(view.serves_in_s),
            advice,
            view.serves_in_s,
        )
    return _wait(ClusterState.ELECTING, "a majority is connected and is choosing a leader")


def _obstacles(reports: Sequence[MembershipStatus | MajorityStatus], read: Callable[[str], Prose]) -> Prose:
    """Return, in parentheses, what the first node that waits is waiting for."""
    texts = next((each.waiting_for for each in reports if each.waiting_for), ())
    return " (" + read("; ".join(texts)) + ")" if texts else ""


def _bootstrapping(statuses: Sequence[NodeStatus], obstacles: Prose, start: StartNodes) -> Diagnosis:
    if missing := start.names:
        text = capitalized(start) + ". If the nodes are already running, " + _CHECK_NETWORK + "."
        return Diagnosis(
            ClusterState.WAITING_FOR_NODES,
            f"the cluster needs every node in order to start, and there is no connection to {_list(missing)}",
            NextStep(text, *start.step(_unless_running(start.site))),
            nodes=frozenset(missing),
        )
    for status in statuses:
        # Bootstrap tolerates a difference of Δ, where grants tolerate Δ/2.
        limit_ms = status.clock.delta_ms or math.inf
        if any(abs(peer.difference_ms or 0) - (peer.error_ms or 0) > limit_ms for peer in status.clock.peers):
            return _clocks_apart(status)
    advice = _look_again("a few seconds") + " If this lasts, fix what " + cmd.DOCTOR + " reports, "
    cause = "the nodes are forming a new domain" + obstacles
    words = "This takes a few seconds. If it lasts, fix that cause, " + FORM_PRECONDITION + ", and then run:"
    return Diagnosis(
        ClusterState.WAITING_FOR_NODES, cause, NextStep(advice + _FORM_ADVICE + ".", words, cmd.FORM)
    )


def _unless_running(site: Site) -> str:
    """Return the condition for starting silent nodes. On one machine, no network can hide them."""
    return (
        "" if site.platform is Platform.LOCAL else "If the nodes are running, check the network. Otherwise, "
    )


def _no_response(missing: set[str], site: Site) -> Diagnosis:
    text = (
        "If they are stopped, " + _recovery(site, missing) + " If they are running, " + _CHECK_NETWORK + "."
    )
    advice = NextStep(text, *StartNodes(site, missing).step(_unless_running(site)))
    return Diagnosis(ClusterState.NO_RESPONSE, "the nodes are stopped or unreachable", advice)


def majority_stopped(until_ms: Mapping[str, float], *, site: Site) -> Diagnosis:
    """Diagnose a cluster that needs these stopped nodes, given when the saved state of each expires."""
    names, several = _list(until_ms), len(until_ms) > 1
    start, expiry = StartNodes(site, until_ms.keys()), clock_time(min(until_ms.values()))
    words, *commands = start.step(_unless_running(site))
    urgency = f"The saved state expires at {expiry}, and each holder loses its lock when its lease expires. "
    deadline = f"Start {names} by {expiry}, or the saved state expires: "
    rest = ". Until then, each holder loses its lock when its lease expires. If a node is running already, "
    return Diagnosis(
        ClusterState.MAJORITY_STOPPED,
        f"{names} are stopped, and can resume if they saved their state"
        if several
        else f"{names} is stopped, and can resume if it saved its state",
        NextStep(deadline + start + rest + _CHECK_NETWORK + ".", urgency + words, *commands),
        nodes=frozenset(until_ms),
    )


def _majority_cut_off(
    view: NodeStatus, others: Sequence[NodeStatus], voters: set[str], site: Site
) -> Diagnosis:
    """Enough members answer the operator, so nothing needs to be started."""
    names = _list(status.place for status in others)
    repair = capitalized(check_links([view, *others], site.platform))
    repair += ", and the cluster continues with its locks. Do not restart the nodes. Then run"
    return Diagnosis(
        ClusterState.MAJORITY_UNREACHABLE,
        f"{view.place} has no contact with {names}, which {'are' if len(others) > 1 else 'is'} running,"
        f" and a majority of the {len(voters)} nodes is required",
        NextStep(repair + " " + cmd.STATUS + ".", repair + ":", cmd.STATUS),
    )


def check_links(statuses: Sequence[NodeStatus], platform: Platform) -> CheckLinks:
    """Return the remedy for running nodes that do not reach each other."""
    ordered = sorted(statuses, key=lambda status: status.place)
    addresses = [status.addresses.peer for status in ordered if status.addresses.peer]
    return CheckLinks(platform, [status.place for status in ordered], addresses)


def _majority_unreachable(
    silent: set[str], known: Sequence[NodeStatus], voters: set[str], site: Site
) -> Diagnosis:
    missing = silent - {status.place for status in known}
    names = _list(silent) or "the other nodes"
    cases = "If the missing nodes are paused or cut off, restore them, and the cluster continues. If they have exited, "
    return Diagnosis(
        ClusterState.MAJORITY_UNREACHABLE,
        f"there is no contact with {names}, and a majority of the {len(voters)} nodes is required",
        NextStep(cases + _recovery(site, missing), *StartNodes(site, missing).step(cases)),
        nodes=frozenset(missing),
    )


def _majority_lost(lost: str, missing: set[str], site: Site) -> Diagnosis:
    cause = f"{lost}, so the cluster cannot resume by itself"
    if _start_recovers(site) or missing:
        return Diagnosis(
            ClusterState.MAJORITY_LOST, cause, _recovery_step(site, missing), nodes=frozenset(missing)
        )
    return Diagnosis(ClusterState.MAJORITY_LOST, cause, _form_step("First "))


def _recovering(lost: str, obstacles: Prose, missing: set[str], site: Site) -> Diagnosis:
    cause: Prose = f"{lost}; with auto_recover, the cluster recovers by itself once its nodes are back"
    if obstacles and not missing:
        cause = f"{lost}; all nodes are back, but auto_recover has not formed a new domain yet" + obstacles
    if _start_recovers(site):
        advice = _recovery_step(site, missing)
    elif missing:
        start = StartNodes(site, missing)
        text = capitalized(start) + f". The nodes recover by themselves once {_list(missing)} can be reached."
        advice = NextStep(text, *start.step())
    else:
        advice = _form_step(_look_again("30 seconds") + " If the nodes have not recovered by then, ")
    return Diagnosis(ClusterState.MAJORITY_LOST, cause, advice, nodes=frozenset(missing))


def _majority_waits(remaining_s: float, missing: set[str]) -> Diagnosis:
    """This is not `WAITING_FOR_LEASES`, which tells scripts that a domain has formed."""
    without = f" without {_list(missing)}" if missing else ""
    return Diagnosis(
        ClusterState.MAJORITY_LOST,
        f"the nodes wait for old leases to expire, and recover{without} in " + _time_left(remaining_s),
        _COUNTDOWN,
        remaining_s,
        frozenset(missing),
    )


def _majority_incomplete(lost: str, obstacles: Prose, missing: set[str], site: Site) -> Diagnosis:
    cause = f"{lost}, and recovery needs a majority with intact state" + obstacles
    if missing or _start_recovers(site):
        return Diagnosis(
            ClusterState.MAJORITY_LOST, cause, _recovery_step(site, missing), nodes=frozenset(missing)
        )
    advice = _form_step(_look_again("30 seconds") + " If it shows no countdown by then, ")
    return Diagnosis(ClusterState.MAJORITY_LOST, cause, advice)


def _form_step(condition: Prose) -> NextStep:
    return NextStep(condition + _FORM_ADVICE + ".", condition + f"{FORM_PRECONDITION}, then run:", cmd.FORM)


def _start_recovers(site: Site) -> bool:
    """Return whether `node start --all` would form a domain. It cannot vouch for the new nodes of a change."""
    return site.platform is Platform.LOCAL and not site.unfinished


def _recovery_step(site: Site, missing: set[str]) -> NextStep:
    """A terminal shows only the start. If the nodes then need `form`, the next diagnosis says so."""
    text = capitalized(_recovery(site, missing))
    if _start_recovers(site):
        return NextStep(
            text, "Recover the cluster. If the nodes cannot resume, it begins without locks:", START_ALL
        )
    return NextStep(text, *StartNodes(site, missing).step())


def _recovery(site: Site, missing: set[str]) -> Phrase:
    """Return the steps that recover a cluster after its nodes have exited."""
    start = StartNodes(site, missing)
    if _start_recovers(site):
        return (
            start
            + f". If the nodes cannot resume, it checks that {NO_OLD_NODE} and then runs "
            + cmd.FORM
            + "."
        )
    return start + ". If the nodes then report a lost majority, " + _FORM_ADVICE + "."


def fails_chrony_check(status: NodeStatus) -> bool:
    """Return whether chrony closes a node's gate."""
    return status.clock.source_ok is False and status.clock.gate == "closed"


def _clocks_apart(status: NodeStatus) -> Diagnosis:
    details = ", ".join(
        f"{peer.place} {peer.difference_ms:+.0f} ms"
        if peer.difference_ms is not None and peer.verdict != "rate"
        else f"{peer.place} {'runs at another rate' if peer.verdict == 'rate' else 'not measured'}"
        for peer in status.clock.peers
        if peer.verdict != "inside"
    )
    repair = " to find the wrong clock, and fix time synchronization on its host."
    words = "Fix time synchronization on the host whose clock is wrong. To find it, run:"
    if fails_chrony_check(status):
        details = str(status.clock.source)
        repair = " to see each node's chrony check. Fix chrony, or correct the [clock] table of node.toml."
        words = "Fix chrony, or correct the [clock] table of node.toml. To see each node's check, run:"
    cause = f"the clock check fails on {status.place}" + (details and f" ({details})")
    return Diagnosis(
        ClusterState.CLOCKS_APART, cause, NextStep("Run " + cmd.CLOCK + repair, words, cmd.CLOCK)
    )


def _wait(state: ClusterState, cause: str) -> Diagnosis:
    return Diagnosis(
        state, cause, NextStep(_look_again("a few seconds"), "Look again in a few seconds:", cmd.STATUS)
    )


def _look_again(when: str) -> Phrase:
    return "Run " + cmd.STATUS + f" in {when}."


def _reaches_majority(status: NodeStatus) -> bool:
    # `redundancy` covers joint configurations, but it notices a closed link two seconds late.
    voters = {voter.place for voter in status.raft.voters}
    connected = not voters or _is_majority(voters - _silent_voters(status), voters)
    return connected and (status.raft.redundancy or 0) >= 0


def _silent_voters(status: NodeStatus) -> set[str]:
    voters = status.raft.voters
    return {voter.place for voter in voters if voter.linked is False or voter.silent}


def _lost_voters(view: NodeStatus, statuses: Sequence[NodeStatus]) -> set[str]:
    """Return the nodes whose voter has exited or has been followed by another process."""
    unlinked = {voter.place for voter in view.raft.voters if voter.linked is False}
    outside = {status.place for status in statuses if status.domain != view.domain}
    # The view takes a refused connection for an exit, but a member's own status shows that it runs.
    refusing = set(view.membership.lost_voters) - {
        status.place for status in statuses if _is_voter(status, view)
    }
    return outside | refusing | (unlinked & view.links.formats.keys())


def _is_voter(status: NodeStatus, view: NodeStatus) -> bool:
    voter = any((each.place, each.node_id) == (status.place, status.node_id) for each in view.raft.voters)
    return voter and status.domain == view.domain


def misses(witness: NodeStatus, name: str) -> bool:
    """Return whether a node has no contact with another."""
    member = witness.raft.member(name)
    # The link to a host that lost power, or to a frozen process, stays open for a while.
    return member.silent if member.linked else name in witness.links.missing


def cut_off_nodes(statuses: Sequence[NodeStatus]) -> dict[str, list[NodeStatus]]:
    """Map each voter that runs but has lost contact with the serving leader to the running nodes that it misses."""
    leader = serving_leader(statuses)
    if leader is None or not _reaches_majority(leader):
        return {}
    voters = [status for status in statuses if _is_voter(status, leader) and not status.stopping]
    return {
        own.place: [
            each
            for each in voters
            if each is not own and (each is leader or misses(own, each.place) or misses(each, own.place))
        ]
        for own in voters
        if own is not leader
        and (leader.raft.member(own.place).silent or (own.role == "candidate" and misses(own, leader.place)))
    }


def _stopped_voters(memberships: Sequence[MembershipStatus], among: set[str]) -> dict[str, float]:
    """Return when the saved state of each stopped voter expires. Of two reports, the later is about the later stop."""
    voters = (voter for membership in memberships for voter in membership.stopped_voters)
    by_expiry = sorted(voters, key=lambda voter: voter.until_ms)
    return {voter.place: voter.until_ms for voter in by_expiry if voter.place in among}


def _is_majority(part: set[str], whole: set[str]) -> bool:
    return 2 * len(part) > len(whole)


def _list(names: Iterable[str]) -> str:
    ordered = sorted(names)
    return " and ".join(filter(None, (", ".join(ordered[:-1]), *ordered[-1:])))


def _time_left(seconds: float) -> Duration:
    whole = math.ceil(seconds)
    return Duration(whole * 1_000, f"{whole} s")
