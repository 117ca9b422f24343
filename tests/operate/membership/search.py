"""Try every event at every point of a procedure, and then every second event at every later point."""

import contextlib
import itertools
import os
import re
import shutil
import tempfile
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.operate.membership.operator import Violation
from tests.operate.membership.scenario import Known, Scenario


@dataclass
class Result:
    runs: list[int] = field(default_factory=lambda: [0, 0, 0])
    """By the number of events."""
    skipped: int = 0
    """Schedules that were found but not run, because of the limit."""
    mixes: set[tuple[str, ...]] = field(default_factory=set)
    """The sequences of event kinds that were run."""
    missed: set[tuple[str, ...]] = field(default_factory=set)
    """Those that were possible but never run."""
    states: set[int] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)


def play(name, schedule, directory, verified=frozenset()):
    """Run one scenario in `directory`. Return it, and its violation or None."""
    for path in directory.iterdir():
        shutil.rmtree(path)
    scenario = Scenario(name, schedule, directory)
    try:
        with contextlib.suppress(Known):
            scenario.run(verified)
    except Violation as violation:
        return scenario, str(violation)
    except Exception:  # A long search reports the schedule and continues.
        return scenario, traceback.format_exc(limit=-3)
    return scenario, None


@contextlib.contextmanager
def scratch():
    """Yield a directory, in memory if possible. Runs that share it also share the cache of parsed files."""
    with tempfile.TemporaryDirectory(
        prefix="procedures-", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    ) as directory:
        yield Path(directory)


def describe(name, schedule):
    return " ".join([name, *(f"{number}:{event}" for number, event in schedule)])


def parse(words):
    """The inverse of `describe`."""
    return words[0], [(int(word.partition(":")[0]), word.partition(":")[2]) for word in words[1:]]


def kinds(schedule):
    """Return the events without their hosts."""
    return tuple(re.sub(r"(-after|^stop|^reboot)-.*", r"\1", event) for _, event in schedule)


def spread(schedules, random):
    """Shuffle schedules so that each sequence of event kinds gets a turn before any gets another."""
    groups = {}
    for schedule in random.sample(schedules, len(schedules)):
        groups.setdefault(kinds(schedule), []).append(schedule)
    turns = itertools.zip_longest(*groups.values())
    return [schedule for turn in turns for schedule in turn if schedule is not None]


def search(name, limits=(None, None), seed=0, report=lambda line: None):
    """Explore a procedure. `limits` bounds the runs with one and with two events; `seed` then chooses which."""
    with scratch() as directory:
        return _search(name, limits, seed, report, directory)


def _search(name, limits, seed, report, directory):
    result, level, random = Result(), [[]], Random(f"{name} {seed}")
    for depth, limit in enumerate((None, *limits)):
        if limit is not None and len(level) > limit:
            result.skipped += len(level) - limit
            possible, level = set(map(kinds, level)), spread(level, random)[:limit]
            result.missed |= possible - set(map(kinds, level))
        following, tried, verified = [], set(), set()
        for schedule in level:
            scenario, violation = play(name, schedule, directory, verified)
            result.runs[depth] += 1
            result.mixes.add(kinds(schedule))
            first = schedule[-1][0] if schedule else 0
            result.states |= {
                *(point.state for point in scenario.points if point.events),
                *scenario.checkpoints,
            }
            if violation is not None:
                result.violations.append(f"{describe(name, schedule)}: {violation}")
                report(result.violations[-1])
                continue
            verified.update(scenario.checkpoints)
            for number, point in enumerate(scenario.points[first:] if depth < len(limits) else (), first):
                new = [event for event in point.events if (point.state, event) not in tried]
                tried.update((point.state, event) for event in new)
                following += [[*schedule, (number, event)] for event in new]
        level = following
    return result
