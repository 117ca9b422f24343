"""Choose the next step of a procedure. Nothing here does I/O.

Invariants:
- The newest node list is the truth. It alone says whether a change has committed, and the files follow it.
- A generation is spent before its directory exists, and no step lowers the list's. An undo makes a newer list.
- A replacement's generation is above the clock's, so it outranks what another copy of the directory has prepared.
- Every refusal names a command or an action that leads on, and every wait says what it waits for.
"""

from __future__ import annotations

import math
from dataclasses import replace
from enum import Enum

from ticketing.admin import old_nodes
from ticketing.admin.client import require_any
from ticketing.admin.errors import AdminError
from ticketing.admin.health import cluster_health
from ticketing.advice import NOTE, Prose, cmd, prose_of
from ticketing.config.node_list import with_node
from ticketing.console.errors import CommandFailed, ExitCode, admin_failure, usage_error
from ticketing.node.settings import NodeList
from ticketing.operate.membership import wanted
from ticketing.operate.membership.model import (
    Announce,
    Approve,
    Attempt,
    Cancel,
    Change,
    Close,
    Consent,
    Deliver,
    Distribute,
    Done,
    Facts,
    Form,
    Goal,
    Prepare,
    Record,
    ReplaceChange,
    ReplaceGoal,
    ResizeChange,
    ResizeGoal,
    Run,
    Step,
    Verdict,
    Wait,
    Withdraw,
)
from ticketing.operate.membership.progress import progress_lines
from ticketing.reports import models
from ticketing.reports.diagnosis import FORM_PRECONDITION, ClusterState
from ticketing.reports.remedies import ReplaceIfGone, UpdateFiles

REQUESTS_MAX = 15
"""How often in a row a command repeats a request that the leader refuses or does not keep."""
LEADERLESS_S = 10.0
"""An election takes much less than this."""

_NO_MAJORITY = (ClusterState.MAJORITY_LOST, ClusterState.MAJORITY_UNREACHABLE, ClusterState.MAJORITY_STOPPED)
_FORMED = (ClusterState.SERVING, ClusterState.WAITING_FOR_LEASES)
_DISTRIBUTE = (
    "run "
    + cmd.CONFIG_PUSH
    + ", or copy each node's directory, without state/, to its host and restart the nodes one at a time"
)
_PASSING = ("busy", "committing")


class Outcome(Enum):
    """How a change stands."""

    OPEN = "open"
    COMMITTED = "committed"
    ABANDONED = "abandoned"


def next_step(goal: Goal, facts: Facts, run: Run) -> Step:
    """Return the one thing to do now."""
    step: Step | None
    stored, driven = facts.files.change_for(goal), run.attempt.change
    change = driven if driven and not driven.is_same(stored) else stored
    if change is None and not run.closed:
        change = _foreign_change(goal, facts)
    ended = None if change is None else outcome(change, facts, run)
    if goal.undo and isinstance(change, ReplaceChange) and ended is Outcome.COMMITTED:
        return _too_late(change)
    if facts.statuses and all(status.membership.list_unsaved for status in facts.statuses):
        # Until then, a power cut would take back what this command records and reports.
        return Wait(
            None, {"waiting for a node to store the new list; " + cmd.STATUS + " names a failed disk": None}
        )
    need = goal.name if isinstance(goal, ReplaceGoal) else None
    if step := follow_list(facts, run, need=need, ended=ended not in (None, Outcome.OPEN)):
        return step
    if run.recorded is not None and run.recorded != run.distributed:
        return Distribute(run.recorded)
    if step := _other_changes(goal, facts, run):
        return step
    if change is None:
        return _begin(goal, facts, run)
    if ended is not Outcome.OPEN:
        return _end(goal, change, facts, run, committed=ended is Outcome.COMMITTED)
    if not change.foreign and not change.is_same(stored):
        return CommandFailed(f"another command has cancelled {change.subject}", hint="run " + cmd.STATUS)
    if goal.undo:
        return _cancel(goal, change, facts, run)
    if not wanted.continues(goal, change):
        return _supersede(goal, change, facts, run)
    if isinstance(goal, ReplaceGoal):
        prepared = change.directories.get(goal.name)
        if goal.directory and prepared and goal.directory != prepared:
            problem = f"a replacement is already prepared in {prepared}"
            return usage_error(problem, hint="resume it, or use --undo")
    return _advance(goal, change, facts, run)


def outcome(change: Change, facts: Facts, run: Run) -> Outcome:
    """Return how a change stands according to the newest list."""
    if isinstance(change, ResizeChange):
        return _resize_outcome(change, facts)
    return _replacement_outcome(change, facts, run.attempt)


def _resize_outcome(change: ResizeChange, facts: Facts) -> Outcome:
    # After a power cut the list can be ahead of the voters. The leader then still shows the resize.
    nodes, running = facts.nodes, facts.members.resize
    if nodes.generation < change.generation or (running and running.generation == change.generation):
        return Outcome.OPEN
    added = all((own := nodes.find(spec.name)) and own.generation >= spec.generation for spec in change.add)
    return Outcome.COMMITTED if added and not set(change.remove) & set(nodes.names) else Outcome.ABANDONED


def _replacement_outcome(change: ReplaceChange, facts: Facts, attempt: Attempt) -> Outcome:
    nodes, spec = facts.nodes, change.spec
    verdict = attempt.verdict if change.is_same(attempt.change) else None
    if change.generation:
        own = nodes.find(spec.name)
        if own and (own == spec or (change.foreign and own.generation >= spec.generation)):
            return Outcome.COMMITTED
        if change.name not in nodes.names or nodes.retires(change.name, change.generation, 0, spec.peer):
            return Outcome.ABANDONED
    elif not change.foreign and verdict is not Verdict.UNDONE:
        forgotten = attempt.announced and attempt.requests > 1 and not _is_shown(change, facts)
        joined = old_nodes.is_replacement(
            facts.voter(change.name),
            change.command_id,
            change.old_node_id,
            prepared=change.prepared,
            forgotten=forgotten,
        )
        if verdict is Verdict.REPLACED or change.recorded or joined:
            return Outcome.COMMITTED
    return Outcome.ABANDONED if verdict is Verdict.UNDONE else Outcome.OPEN


def follow_list(
    facts: Facts, run: Run, *, need: str | None = None, ended: bool = False
) -> Record | CommandFailed | None:
    """Return the step that makes the files match the newest list, if they need one.

    They do if they are older, if they lack the directory of the node `need`, or if a change has just `ended`.
    """
    files, nodes, joined = facts.files, facts.nodes, _joined(facts, run)
    for change in joined:
        nodes = with_node(nodes, change.spec)  # Without generations, the nodes report no list.
    behind = any(own.generation < facts.reported.generation for own in files.homes.values())
    lost = need in nodes.names and need not in files.homes
    if run.recorded == nodes or not (behind or lost or ended):
        return None
    if nodes.generation > files.nodes.generation and not files.changes and not _same_credentials(facts):
        return CommandFailed(
            f"{files.root} is out of date: another copy of it has changed the cluster's nodes and credentials",
            ExitCode.UNHEALTHY,
            hint="use that copy, or copy the nodes' directories from their hosts and run "
            + cmd.CONFIG_REBUILD
            + "; see docs/operations/set-up.md",
        )
    return Record(nodes, joined)


def _joined(facts: Facts, run: Run) -> tuple[ReplaceChange, ...]:
    replacements = facts.files.replacements.values()
    return tuple(change for change in replacements if outcome(change, facts, run) is Outcome.COMMITTED)


def _same_credentials(facts: Facts) -> bool:
    """One matching node is enough, because the others may have missed a rotation."""
    own = facts.files.credentials
    loaded = [status.process.loaded for status in facts.statuses if status.process.loaded]
    return not loaded or any(all(each.get(kind, own[kind]) == own[kind] for kind in own) for each in loaded)


def _foreign_change(goal: Goal, facts: Facts) -> Change | None:
    """Return the change that the leader runs although the cluster directory has no record of it."""
    members = facts.members
    if isinstance(goal, ResizeGoal):
        return None if members.resize is None else wanted.foreign_resize(members.resize)
    running = (change for change in members.changes if change.state != "completing")
    if any(change.place == goal.name and change.operator for change in running):
        return wanted.foreign_replacement(goal.name, facts)
    return None


def _other_changes(goal: Goal, facts: Facts, run: Run) -> Step | None:
    """Keep replacements and resizes apart."""
    files = facts.files
    if isinstance(goal, ResizeGoal):
        other = next(iter(files.replacements.values()), None)
        return _unfinished(other) if other and files.resize is None else None
    if files.resize is None:
        return None
    if (ended := _resize_outcome(files.resize, facts)) is not Outcome.OPEN:
        return follow_list(facts, run, ended=True) or Close(files.resize, ended is Outcome.COMMITTED)
    # A list that `--form` makes cancels the resize.
    return None if _must_form(goal, files.change_for(goal), facts, run) else _unfinished(files.resize)


def _unfinished(change: Change) -> CommandFailed:
    hint = "finish it with " + change.command + ", or cancel it by adding --undo"
    return CommandFailed(f"{change.subject} is unfinished", ExitCode.UNHEALTHY, hint=hint)


# --- beginning a change


def _begin(goal: Goal, facts: Facts, run: Run) -> Step:
    if goal.undo:
        hint = "to reverse a finished change, replace the node or resize again"
        if isinstance(goal, ResizeGoal):
            return CommandFailed("no resize is unfinished", hint=hint)
        return _need_leader(goal, facts, run) or CommandFailed(
            f"{goal.name} is not being replaced", hint=hint
        )
    if isinstance(goal, ResizeGoal) and (failure := _voters_lag(facts)):
        return failure
    if run.first_nodes and not run.closed and wanted.has_happened(goal, facts, run.first_nodes):
        return _caught_up(goal, facts, run)
    forms = _must_form(goal, None, facts, run)
    change = wanted.new_change(goal, facts, form=forms)
    if change is None:
        return Done("unchanged", facts.nodes)
    if isinstance(change, CommandFailed):
        return change
    if not forms and (step := _need_leader(goal, facts, run)):
        return step
    return _approval(change, facts, run) or Prepare(change)


def _voters_lag(facts: Facts) -> CommandFailed | None:
    """Refuse to judge the cluster's size by a list that a power cut has kept from the voters."""
    members, size = facts.members, len(facts.nodes.nodes)
    voters = {member.place for member in members.members if member.role == "voter"}
    if len(voters) in (0, size) or members.node_list.generation >= facts.nodes.generation:
        return None
    return CommandFailed(
        f"the cluster has {len(voters)} voters, because they have not learned the list of {size} nodes",
        ExitCode.UNHEALTHY,
        hint=UpdateFiles(facts.platform, _DISTRIBUTE) + "; then run this again",
    )


def _caught_up(goal: Goal, facts: Facts, run: Run) -> Step:
    """Report a change that another copy of the directory has made. After `--form`, its node may not vote yet."""
    spec = facts.nodes.find(goal.name) if isinstance(goal, ReplaceGoal) else None
    if spec is None:
        return _report(goal, facts)
    if _must_form(goal, None, facts, run):
        home = {spec.name: facts.files.root / spec.name}
        change = ReplaceChange(spec.name, spec, directories=home, prepared=True, form=True, recorded=True)
        return _end(goal, change, facts, run, committed=True)
    return _need_leader(goal, facts, run) or _report(goal, facts)


def _supersede(goal: Goal, change: Change, facts: Facts, run: Run) -> Step:
    """Another host is an undo followed by a new replacement. Check that host first."""
    if isinstance(change, ResizeChange):
        hint = "resume it with " + cmd.RESIZE + ", or cancel it by adding --undo"
        return usage_error(f"an unfinished resize {wanted.summary(change)}", hint=hint)
    forms = _must_form(goal, change, facts, run)
    if not forms and (step := _need_leader(goal, facts, run)):
        return step
    successor = wanted.new_change(goal, facts, form=forms)
    if isinstance(successor, CommandFailed):
        return successor
    assert successor is not None
    return _approval(successor, facts, run) or (
        Close(change, committed=False, then_begin=True) if forms else _cancel(goal, change, facts, run)
    )


def _approval(change: Change, facts: Facts, run: Run) -> Approve | None:
    if run.consent is Consent.NEW_DOMAIN or (run.consent is Consent.CHANGE and not change.form):
        return None
    if isinstance(change, ResizeChange):
        question = f"This {wanted.summary(change)}. The cluster keeps serving and keeps its locks."
    elif change.form:
        question = (
            f"This replaces {change.name} for good. Unless a majority resumes, it forms a new domain without the old"
            f" locks.\nFirst {FORM_PRECONDITION}. The old host of {change.name} must not start again while its saved"
            " state is valid, which is for node.resume_within_s (15 minutes by default) after a clean stop."
            " Otherwise two clients may hold one key."
        )
    else:
        runs = change.name not in facts.silent
        question = f"{change.name} is running. It will be removed when its replacement has caught up." * runs
    return Approve(change, question)


# --- an open change


def _must_form(goal: Goal, change: Change | None, facts: Facts, run: Run) -> bool:
    """Return whether the operator has asked for a new domain, now or when the change began, and one is needed."""
    if isinstance(goal, ResizeGoal):
        return False
    # A bootstrap that waits for a dead host shows as "forming", not as a lost majority.
    stalled = bool(facts.silent) and any(status.membership.forming for status in facts.statuses)
    asked = goal.form or run.consent is Consent.NEW_DOMAIN or (change is not None and change.form)
    return asked and not goal.undo and (facts.diagnosis.state in _NO_MAJORITY or stalled)


def _advance(goal: Goal, change: Change, facts: Facts, run: Run) -> Step:
    step: Step | None
    if isinstance(change, ReplaceChange) and not change.foreign and _must_form(goal, change, facts, run):
        change = replace(change, form=True)
        if step := _approval(change, facts, run) or (None if change.prepared else Prepare(change)):
            return step
        generation = wanted.unrivalled_generation(facts) if change.generation else 0
        return Record(
            NodeList(generation, with_node(facts.nodes, change.spec).nodes), (*_joined(facts, run), change)
        )
    if step := _need_leader(goal, facts, run):
        return step
    if change.foreign:
        if not _is_shown(change, facts):
            hint = "run the command that began it again, with the same options"
            return CommandFailed(f"the leader no longer expects {change.subject}", hint=hint)
    elif not change.prepared:
        return Prepare(change)
    elif not (run.attempt.announced and _is_shown(change, facts)) and (
        step := _request(Announce(change), run.attempt)
    ):
        return step
    elif run.attempt.announced and not run.attempt.delivered:
        return Deliver(change)
    if not goal.wait and (run.attempt.delivered or change.foreign):
        directory = change.directories.get(change.name) if isinstance(change, ReplaceChange) else None
        return Done("announced", facts.nodes, directory=directory)
    return _wait(change, facts, run.attempt)


def _cancel(goal: Goal, change: Change, facts: Facts, run: Run) -> Step:
    generation = change.generation
    if isinstance(change, ReplaceChange) and change.foreign and generation:
        # Only the lowest possible generation is known, and the undo must outrank the highest.
        generation = max(generation, facts.files.spent, facts.sighting.clock + 1)
    step = _need_leader(goal, facts, run) or _request(Cancel(change, generation), run.attempt)
    return step or Wait(change, _refusal_line(run.attempt))


def _request(step: Announce | Cancel, attempt: Attempt) -> Step | None:
    """Return `step` if it is due, or the failure once the leader keeps refusing it."""
    change, refusal = step.change, attempt.refusal
    if refusal is not None:
        passing = old_nodes.reason_of(refusal) in _PASSING
        if attempt.fresh and (not passing or attempt.requests > REQUESTS_MAX):
            return Withdraw(change, _refused(change, refusal, begun=False))
        if attempt.requests > REQUESTS_MAX:
            return _refused(change, refusal, begun=True)
    if attempt.requests > REQUESTS_MAX:
        hint = "run " + change.command + " again, or cancel it by adding --undo"
        return CommandFailed(f"the leader does not act on the request for {change.subject}", hint=hint)
    return step if attempt.may_request else None


def _refused(change: Change, error: AdminError, *, begun: bool) -> CommandFailed:
    failure = admin_failure(error)
    hints: dict[str, Prose] = {
        "resizing": "finish the resize with " + cmd.RESIZE + ", or cancel it by adding --undo",
        "other_replacement": "cancel it with " + change.command(undo=True),
        "node_down": cmd.STATUS + " names the node; start it, or replace it with " + cmd.NODE_REPLACE,
        **dict.fromkeys(_PASSING, cmd.NODE_LIST + " shows that change; run this again when it has ended"),
    }
    failure.hint = failure.hint or hints.get(old_nodes.reason_of(error), "")
    if begun:
        failure.hint += f"{'; or' if failure.hint else 'to give up,'} cancel with " + change.command(
            undo=True
        )
    return failure


def _is_shown(change: Change, facts: Facts) -> bool:
    members = facts.members
    if isinstance(change, ResizeChange):
        return members.resize is not None
    return any(each.place == change.name and each.operator for each in members.changes)


def _need_leader(goal: Goal, facts: Facts, run: Run) -> Step | None:
    """Return the wait for a leader, or the refusal once none can be expected."""
    if facts.sighting.leader is not None:
        return None
    diagnosis = facts.diagnosis
    # In the middle of a change, one observation can catch the nodes between two configurations.
    hopeless = not run.leader.seen and (diagnosis.state in _NO_MAJORITY or not facts.statuses)
    if not hopeless and run.leader.missing_s + diagnosis.remaining_s < LEADERLESS_S:
        return Wait(None, {f"waiting for a leader ({diagnosis.title})": None})
    try:
        require_any(list(facts.sighting.replies))
    except AdminError as error:
        return admin_failure(error)
    hint = (diagnosis.steps or "Run " + cmd.STATUS + ".") + " Then run this command again."
    gone = _needed(facts)
    if isinstance(goal, ReplaceGoal) and goal.name in gone and not goal.undo:
        hint += f" If the host of {goal.name} is gone for good, add --form to this command." * (not goal.form)
    elif gone:
        hint += " But " + ReplaceIfGone(facts.platform, gone[0]) + "."
    return CommandFailed("no leader serves: " + diagnosis.summary, ExitCode.UNREACHABLE, hint=hint)


def _needed(facts: Facts) -> list[str]:
    """Return the silent nodes whose loss would leave --form as the only way on."""
    state = facts.diagnosis.state
    if state is ClusterState.WAITING_FOR_LEASES or facts.diagnosis.remaining_s:
        return []  # A majority will serve after the countdown.
    if state is ClusterState.MAJORITY_STOPPED:
        stopped = {voter.place for status in facts.statuses for voter in status.membership.stopped_voters}
        return [name for name in facts.silent if name in stopped]
    return facts.silent


def _wait(change: Change, facts: Facts, attempt: Attempt) -> Wait:
    replaced = change.name if isinstance(change, ReplaceChange) else None
    lines = progress_lines(facts.sighting.leader or {}, replaced) | _refusal_line(attempt)
    undo = change.command(undo=True)
    for name in facts.silent:
        if name != replaced and name not in change.remove:
            lines[f"{name} does not respond; start it, or cancel with " + undo + " and replace it"] = None
    if change.foreign and change.add:
        advice = "if the new host has no files or does not start, run " + undo + " and begin again"
        lines["waiting for a change that another copy of the cluster directory began; " + advice] = None
    return Wait(change, lines, progressing=attempt.announced and _is_shown(change, facts))


def _refusal_line(attempt: Attempt) -> dict[Prose, object]:
    return {} if attempt.refusal is None else {"waiting for the leader: " + prose_of(attempt.refusal): None}


# --- an ended change


def _too_late(change: ReplaceChange) -> CommandFailed:
    hint = "finish it with " + change.command + "; to move the node to another host instead, add --host"
    return CommandFailed(
        f"the new {change.name} is already in the node list, so it cannot be undone", hint=hint
    )


def _end(goal: Goal, change: Change, facts: Facts, run: Run, *, committed: bool) -> Step:
    # The options of a command that finds an ended change may ask for the next one.
    continues = wanted.continues(goal, change)
    begins = not goal.undo and (
        not continues or (not committed and run.attempt.change is None and wanted.is_complete(goal))
    )
    if (
        isinstance(change, ReplaceChange)
        and committed
        and not begins
        and (step := _form(goal, change, facts, run))
    ):
        return step
    if isinstance(change, ReplaceChange) and begins and run.consent is Consent.NOTHING:
        # Keep the record until the next host is known to be usable, because it may hold the request to form.
        forms = _must_form(goal, change, facts, run)
        successor = wanted.new_change(goal, facts, form=forms)
        if isinstance(successor, Change) and (step := _approval(successor, facts, run)):
            return step
    if not any(change.is_same(each) for each in run.closed):
        return Close(change, committed, then_begin=begins)
    if goal.undo and committed:
        problem = f"{change.subject} committed before it could be undone; the local files match the cluster"
        return CommandFailed(problem, hint="to reverse it, resize again")
    if not goal.undo and not committed:
        hint = "to begin again, run " + wanted.command_line(change)
        return CommandFailed(f"{change.subject} was cancelled; the local files match the cluster", hint=hint)
    return _report(goal, facts)


def _form(goal: Goal, change: ReplaceChange, facts: Facts, run: Run) -> Step | None:
    """Return the next step towards a domain in which the new node votes, if the operator has asked for one."""
    if (
        not (change.form or run.consent is Consent.NEW_DOMAIN or _must_form(goal, change, facts, run))
        or change.foreign
    ):
        return None
    diagnosis, name = facts.diagnosis, change.name
    if diagnosis.state not in _FORMED and (step := _approval(replace(change, form=True), facts, run)):
        return step
    own = next((reply.status for reply in facts.sighting.replies if reply.name == name), None)
    if diagnosis.state in _FORMED and own is not None and own.role in ("follower", "leader"):
        return None
    if not run.attempt.delivered:
        return Deliver(change)
    if not goal.wait:
        return Done("announced", facts.nodes, directory=facts.files.directory_of(change, name))
    if facts.silent:
        why: Prose = f"waiting for {', '.join(facts.silent)} to start; " + ReplaceIfGone(
            facts.platform, facts.silent[0]
        )
    elif facts.reported.generation < facts.nodes.generation:
        # The new node usually brings the list, but it may have started before the command made one.
        problem = f"cannot form a domain: no running node has the node list that names the new {name}"
        return CommandFailed(problem, ExitCode.UNHEALTHY, hint=UpdateFiles(facts.platform, _DISTRIBUTE))
    elif diagnosis.state is ClusterState.MAJORITY_LOST:
        return Form(facts.sighting.replies)
    else:
        why = diagnosis.prose if diagnosis.advice else f"waiting for {name} to join"
    return Wait(change, {why: {"place": name, "state": "waiting", "why": str(why)}})


def _report(goal: Goal, facts: Facts) -> Done:
    findings = cluster_health(facts.sighting.replies).findings
    notes: list[Prose] = [NOTE + finding.message for finding in findings if finding.code == "retired_host"]
    diagnosis = facts.diagnosis
    if diagnosis.remaining_s:
        notes.append(
            f"the domain serves in {math.ceil(diagnosis.remaining_s)} s, when the old leases have expired"
        )
    elif diagnosis.state in (*_NO_MAJORITY, ClusterState.NO_RESPONSE):
        notes.append(NOTE + "the cluster is not serving; " + diagnosis.prose)
    elif facts.silent:
        notes.append(NOTE + f"no response from {', '.join(facts.silent)}; run " + cmd.STATUS)
    node_id = _node_id(goal.name, facts) if isinstance(goal, ReplaceGoal) else None
    return Done("undone" if goal.undo else "done", facts.nodes, node_id, notes=tuple(notes))


def _node_id(name: str, facts: Facts) -> str | None:
    newest = max(
        facts.statuses, key=lambda status: (status.seniority, status.serving), default=models.NodeStatus()
    )
    return facts.voter(name).node_id or newest.raft.member(name).node_id
