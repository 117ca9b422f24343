"""Finds the changes to the lists of public names that the changelog does not announce.

An upgrade step announces a change by writing the name as code, such as `--wide`. The name of a command or a class
stands for all of its options or members.
"""

import re

from tests.support.releases import LAST_VERSION
from tests.support.source_tree import PROJECT

_NAME = r"[\w-]+"
_DESCRIPTION = re.compile(
    r"^(python \S+|exit \d+|command .*?(?= VALUE$| argument \d+$)|metric \S+(?= \w+$)) .*"
)
"""Matches a line of `released.txt` that goes on after its last name, with a type, a default or a position."""


def upgrade_steps(changelog=None):
    """Return the text of the upgrade steps that are newer than the last release."""
    newer, found, _ = (changelog or (PROJECT / "CHANGELOG.md").read_text()).partition(f"\n## {LAST_VERSION} ")
    assert found, (
        f"CHANGELOG.md has no heading for {LAST_VERSION}, the last entry of RELEASES. Add the heading."
    )
    return "".join(re.findall(r"^### Upgrade steps\n(.*?)(?=^###? |\Z)", newer, re.MULTILINE | re.DOTALL))


def names(line):
    """Return the names in a line of either list, from the outermost to the innermost."""
    if not line.startswith("ticketing."):
        return tuple(re.findall(_NAME, _DESCRIPTION.sub(r"\1", line)))
    owner, _, declaration = line.partition(": ")
    member = declaration.partition("(")[0] if declaration.startswith(("public ", "protected ")) else ""
    return (*re.findall(_NAME, owner), *re.findall(_NAME, member)[-1:])


def unannounced(changed, current, steps):
    """Return the changed lines that the steps do not mention, under the name that a step must have.

    That is the line's outermost name which `current` lacks, or its innermost name if only a detail has changed.
    """
    announced = set(re.findall(_NAME, " ".join(re.findall(r"`([^`]+)`", steps))))
    present = {path[: depth + 1] for path in map(names, current) for depth in range(len(path))}
    lacking = {}
    for line in sorted(changed):
        path = names(line)
        name = next((name for depth, name in enumerate(path) if path[: depth + 1] not in present), path[-1])
        if name not in announced:
            lacking.setdefault(name, []).append(line)
    return lacking


def assert_announced(changed, current):
    lacking = unannounced(changed, current, upgrade_steps())
    assert not lacking, (
        f"These public names of {LAST_VERSION} are gone or have changed, and no upgrade step mentions them. Restore"
        ' them, or write each as code under "Upgrade steps" in the unreleased part of CHANGELOG.md.\n'
        + "\n".join(f"`{name}`: {'; '.join(lines)}" for name, lines in lacking.items())
    )
