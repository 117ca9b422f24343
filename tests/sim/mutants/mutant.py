"""A mutant is a deliberate bug, written as a replacement of source text."""

from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]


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
    """The invariant that is expected to catch it. For readers only."""
    judge: str = "tests.sim.run"
    """The module whose `run_seed` must catch it."""

    def matches(self, root: Path) -> bool:
        path = root / self.file
        return path.exists() and path.read_text().count(self.old) == 1

    def mutated(self, root: Path) -> str:
        """Return the file's text with the mistake in it."""
        assert self.matches(root), f"{self.file} has changed: update the source text of {self.name}"
        return (root / self.file).read_text().replace(self.old, self.new)

    def apply(self, root: Path) -> None:
        (root / self.file).write_text(self.mutated(root))
