"""A mutant is a deliberate bug, written as a replacement of source text."""

from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
SIMULATOR = "tests.sim.run"
RAFT_SEARCH = "tests.server.raft.search.run"


class Mutant(NamedTuple):
    name: str
    file: str
    """Relative to the project root."""
    old: str
    """Must occur exactly once in the file."""
    new: str
    why: str
    """What the mutated code does wrong."""
    rule: str
    """The check that is expected to catch it."""
    judge: str = SIMULATOR
    """The module whose `run_seed` must catch it. Its result has a `failure` and a `rule`."""
    strict: bool = False
    """Only `rule` catches it. Set this if the mutant breaks a guarantee or a Raft property."""

    def is_caught_by(self, rule: str) -> bool:
        """Return whether a failure of this check counts. A crash has no rule, and shows nothing about the checks."""
        return rule == self.rule if self.strict else bool(rule)

    def matches(self, root: Path) -> bool:
        path = root / self.file
        return path.exists() and path.read_text().count(self.old) == 1

    def mutated(self, root: Path) -> str:
        """Return the file's text with the mistake in it."""
        assert self.matches(root), f"{self.file} has changed: update the source text of {self.name}"
        return (root / self.file).read_text().replace(self.old, self.new)

    def apply(self, root: Path) -> None:
        (root / self.file).write_text(self.mutated(root))
