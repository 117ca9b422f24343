"""Runs and shrinks schedules. A seed determines the cluster, its settings and the moves."""

import traceback
from collections import Counter
from typing import NamedTuple

from tests.server.raft.search.adversary import Adversary
from tests.server.raft.search.moves import SteeredNetwork
from tests.server.raft.search.observed import Reached
from tests.server.raft.search.progress import check_progress
from tests.support.violation import rule_of

QUICK = range(300)
"""The seeds of `make test`."""
SLOW = range(300, 1_000)


class Result(NamedTuple):
    moves: list[tuple]
    reached: Counter
    failure: str = ""
    rule: str = ""
    """The check that failed. Empty if the schedule passed or crashed."""
    raised_at: tuple = ()
    """The file and line. A shorter schedule must fail there too."""


def run_seed(seed, moves=None, say=None):
    """Run a seed's schedule, or these moves on its cluster. `say` gets a trace."""
    network, made = SteeredNetwork(seed), []
    try:
        for move in Adversary(network, seed).moves() if moves is None else moves:
            made.append(move)
            try:
                network.make(*move)
            finally:
                if say:
                    say(f"{' '.join(map(str, move)):32} {' | '.join(map(_log_of, network.nodes.values()))}")
        check_progress(network, seed, say or (lambda _line: None))
    except Exception as error:  # Any exception from a member fails the schedule.
        frame = traceback.extract_tb(error.__traceback__)[-1]
        failure = f"{type(error).__name__}: {str(error) or frame.line}"
        return Result(made, network.reached, failure, rule_of(error), (frame.filename, frame.lineno))
    return Result(made, network.reached)


def explain(seed):
    """Return a seed's trace, without the moves that its failure does not need."""
    result, length = run_seed(seed), None
    while result.failure and length != len(result.moves):
        length = len(result.moves)
        for position in reversed(range(length)):
            shorter = run_seed(seed, result.moves[:position] + result.moves[position + 1 :])
            if shorter.raised_at == result.raised_at:
                result = shorter
    lines = []
    run_seed(seed, result.moves, lines.append)
    return "\n".join([*lines, f"seed {seed}: {result.failure or 'passed'}"])


def missed(reached):
    return [each.value for each in Reached if not reached[each]]


def _log_of(process):
    """Show the base index, and then each entry's term. A `c` marks a configuration."""
    log = process.raft._replica.log
    entries = log.entries(log.base_index + 1, log.last_index)
    return " ".join([f"({log.base_index})", *(f"{each.term}{'c' * bool(each.decoded)}" for each in entries)])
