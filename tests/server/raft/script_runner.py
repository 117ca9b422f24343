"""Runs interaction scripts and produces their transcripts. `scripts/README.md` describes the language."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from tests.server.raft.driver import refusal_of
from tests.server.raft.formatting import show_configuration, show_entries, show_progress
from tests.server.raft.scripted_cluster import Envelope, Process, ScriptedCluster, Snapshot
from ticketing.common.units import MS
from ticketing.server.raft.membership import ChangeRefused, swapping, with_learner, without_learner
from ticketing.server.raft.types import Configuration, ConfigurationChange, RaftSettings

INDENT = "    "
"""Indented lines are transcript, and all others are script."""

type Options = dict[str, str]
type Command = Callable[[ScriptedCluster, list[str], Options], None]


def play(text: str) -> str:
    """Return the script with a freshly generated transcript."""
    cluster = ScriptedCluster()
    lines: list[str] = []
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith(INDENT):
            continue
        lines.append(line)
        if not line or line.startswith("#"):
            continue
        try:
            _perform(cluster, line)
        except (ValueError, KeyError, IndexError) as error:
            raise ValueError(f"line {number}: {line}: {error!r}") from error
        lines += [INDENT + said for said in cluster.transcript]
        cluster.transcript.clear()
    return "\n".join(lines) + "\n"


def _perform(cluster: ScriptedCluster, line: str) -> None:
    words = line.split()
    silently = words[0] == "silently"
    if silently:
        del words[0]
    command = COMMANDS[words[0]]
    plain = [word for word in words[1:] if "=" not in word]
    options = dict(word.split("=", 1) for word in words[1:] if "=" in word)
    command(cluster, plain, options)
    if options:
        raise ValueError(f"unknown options {sorted(options)}")
    if silently:
        cluster.transcript.clear()


def _duration(text: str) -> int:
    if not text.endswith("ms"):
        raise ValueError(f"{text} is not a duration in ms")
    return int(text[:-2]) * MS


def _names(cluster: ScriptedCluster, words: Sequence[str]) -> list[str]:
    """Return the named members, or all running ones."""
    if words:
        for word in words:
            cluster.process(word)
        return list(words)
    return [name for name, process in cluster.processes.items() if process.alive]


def _filter(cluster: ScriptedCluster, options: Options) -> Callable[[Envelope], bool]:
    sender = options.pop("from", None)
    kind = options.pop("kind", None)
    return lambda envelope: (
        (sender is None or cluster.name(envelope.sender) == sender)
        and (kind is None or envelope.kind == kind)
    )


def _two(cluster: ScriptedCluster, words: list[str]) -> tuple[Process, Process]:
    first, second = words
    return cluster.process(first), cluster.process(second)


# --- members


def _settings(cluster: ScriptedCluster, _: list[str], options: Options) -> None:
    known = set(RaftSettings.__struct_fields__)
    if not known.issuperset(options):
        raise ValueError(f"unknown settings {sorted(set(options) - known)}")
    cluster.settings = replace(cluster.settings, **{name: int(value) for name, value in options.items()})
    options.clear()


def _form(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    (voters,) = words
    cluster.form(int(voters), int(options.pop("learners", "0")))


def _blank(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in words:
        cluster.start_blank(name)


def _entries(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    cluster.prepare(cluster.process(words[0]), [int(term) for term in words[1:]])


def _kill(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in words:
        process = cluster.process(name)
        process.alive = False
        cluster.discard(lambda envelope, dead=process.member: envelope.target == dead)  # type: ignore[misc]


# --- wire and time


def _deliver(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    count = int(options.pop("count", "0")) or None
    if not cluster.deliver(_names(cluster, words), _filter(cluster, options), count=count):
        raise ValueError("nothing is in flight to them")


def _stabilise(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    cluster.stabilise(_names(cluster, words), among=bool(words))


def _drop(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    targets = {cluster.member(name) for name in words}
    wanted = _filter(cluster, options)
    cluster.discard(lambda envelope: (not targets or envelope.target in targets) and wanted(envelope))


def _double(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    targets = {cluster.member(name) for name in words}
    wanted = _filter(cluster, options)
    cluster.wire += [envelope for envelope in cluster.wire if envelope.target in targets and wanted(envelope)]


def _reverse(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    targets = {cluster.member(name) for name in words}
    turned = [envelope for envelope in cluster.wire if envelope.target in targets]
    cluster.wire = [envelope for envelope in cluster.wire if envelope.target not in targets] + turned[::-1]


def _wire(cluster: ScriptedCluster, _: list[str], __: Options) -> None:
    for envelope in cluster.wire:
        cluster.say(
            f"{cluster.name(envelope.sender)} -> {cluster.name(envelope.target)} {cluster.show(envelope.content)}"
        )
    if not cluster.wire:
        cluster.say("nothing is in flight")


def _partition(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    """Groups are written `n1,n2`; members of different groups do not reach each other."""
    groups = [[cluster.member(name) for name in word.split(",")] for word in words]
    for group in groups:
        for other in groups:
            if other is not group:
                cluster.cuts |= {(one, two) for one in group for two in other}
    cluster.discard(lambda envelope: not cluster.reachable(envelope))


def _cut(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    sender, target = _two(cluster, words)
    cluster.cuts.add((sender.member, target.member))
    cluster.discard(lambda envelope: not cluster.reachable(envelope))


def _heal(cluster: ScriptedCluster, _: list[str], __: Options) -> None:
    cluster.cuts.clear()


def _wait(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    cluster.wait(_names(cluster, words[1:]), _duration(words[0]))


def _run(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    cluster.run(_names(cluster, words[1:]), _duration(words[0]))


def _timeout(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    (name,) = words
    cluster.time_out(cluster.process(name))


def _stall(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, gap = cluster.process(words[0]), _duration(words[1])
    cluster.now += gap
    process.raft.after_stall(gap, cluster.now)
    process.raft.tick(cluster.now)
    cluster.flush(process)


# --- requests


def _campaign(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    (name,) = words
    process = cluster.process(name)
    process.raft.campaign(cluster.now)
    cluster.flush(process)


def _leader_gone(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in words:
        process = cluster.process(name)
        process.raft.leader_gone(cluster.now)
        cluster.flush(process)


def _link(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, other = _two(cluster, words)
    process.raft.link_up(other.member, cluster.now)
    cluster.flush(process)


def _propose(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    """Propose all the entries in one iteration."""
    process = cluster.process(words[0])
    reserved = options.pop("reserved", "no") == "yes"
    size = int(options.pop("size", "0"))
    for text in words[1:]:
        data = text.encode().ljust(size, b".")
        refusal = refusal_of(process.raft, len(data), reserved=reserved)
        index = process.raft.propose(data, cluster.now, reserved=reserved)
        assert (refusal is None) == (index > 0)
        if refusal is not None:
            cluster.say(f"{process.name} refuses {text}: {refusal}")
    cluster.flush(process)


def _barrier(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    (name,) = words
    process = cluster.process(name)
    identity = process.raft.begin_barrier()
    cluster.say(f"{process.name} begins barrier {identity}" if identity else f"{process.name} does not lead")
    cluster.flush(process)


def _transfer(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, target = _two(cluster, words)
    reason = process.raft.transfer(target.member, cluster.now)
    if reason is not None:
        cluster.say(f"{process.name} refuses: {reason}")
    cluster.flush(process)


def _change(cluster: ScriptedCluster, process: Process, configuration: Configuration) -> None:
    try:
        process.raft.propose_configuration(ConfigurationChange(configuration), cluster.now)
    except ChangeRefused as refused:
        cluster.say(f"{process.name} refuses: {refused}")
    cluster.flush(process)


def _add_learner(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, learner = _two(cluster, words)
    _change(cluster, process, with_learner(process.raft.configuration, learner.member))


def _remove_learner(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, learner = _two(cluster, words)
    _change(cluster, process, without_learner(process.raft.configuration, learner.member))


def _swap(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process = cluster.process(words[0])
    old, new = _two(cluster, words[1:])
    _change(cluster, process, swapping(process.raft.configuration, old.member, new.member))


def _voters(cluster: ScriptedCluster, words: list[str], options: Options) -> None:
    """Propose any voter set. `direct=yes` skips the joint step, and `learners=n3,n4` replaces the learners."""
    process = cluster.process(words[0])
    now = process.raft.configuration
    voters = tuple(cluster.member(name) for name in words[1:])
    outgoing = () if options.pop("direct", "no") == "yes" else now.voters
    learners = tuple(member for member in now.learners if member not in voters)
    if "learners" in options:
        learners = tuple(cluster.member(name) for name in options.pop("learners").split(","))
    _change(cluster, process, Configuration(voters, outgoing, learners))


def _snapshot(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, target = _two(cluster, words)
    base = process.raft.snapshot_base()
    if not process.raft.snapshot_begun(target.member, base, cluster.now):
        cluster.say(f"{process.name} does not begin one")
        return
    cluster.post(process.member, target.member, Snapshot(base, tuple(process.applied)))
    cluster.flush(process)


def _snapshot_failed(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    process, target = _two(cluster, words)
    process.raft.snapshot_failed(target.member, cluster.now)
    cluster.flush(process)


# --- inspection


def _status(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in _names(cluster, words):
        process = cluster.process(name)
        raft = process.raft
        shown = show_configuration(cluster.names, raft.configuration)
        cluster.say(f"{process.standing} configuration={shown}")
        for line in show_progress(cluster.name, raft):
            cluster.say(f"  {line}")


def _log(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in _names(cluster, words):
        log = cluster.process(name).raft._replica.log
        entries = log.entries(log.base_index + 1, log.last_index)
        shown = show_entries(cluster.names, log.base_index + 1, entries)
        cluster.say(f"{name} base={log.base_index}/{log.base_term} {shown}")


def _applied(cluster: ScriptedCluster, words: list[str], _: Options) -> None:
    for name in _names(cluster, words):
        cluster.say(f"{name} [{' '.join(cluster.process(name).applied)}]")


COMMANDS: dict[str, Command] = {
    "add-learner": _add_learner,
    "applied": _applied,
    "barrier": _barrier,
    "blank": _blank,
    "campaign": _campaign,
    "cut": _cut,
    "deliver": _deliver,
    "double": _double,
    "drop": _drop,
    "entries": _entries,
    "form": _form,
    "stall": _stall,
    "heal": _heal,
    "kill": _kill,
    "leader-gone": _leader_gone,
    "link": _link,
    "log": _log,
    "partition": _partition,
    "propose": _propose,
    "remove-learner": _remove_learner,
    "reverse": _reverse,
    "run": _run,
    "settings": _settings,
    "snapshot": _snapshot,
    "snapshot-failed": _snapshot_failed,
    "stabilise": _stabilise,
    "status": _status,
    "swap": _swap,
    "timeout": _timeout,
    "transfer": _transfer,
    "voters": _voters,
    "wait": _wait,
    "wire": _wire,
}
