"""The file of recorded seeds, with one line for each mutant."""

import json
from pathlib import Path

import msgspec

from tests.sim.run import VARIANT

FILE = Path(__file__).with_name("seeds.json")


class Recorded(msgspec.Struct, omit_defaults=True):
    seed: int | None = None
    """The seed that last caught the mutant."""
    rule: str = ""
    """The invariant that the seed violates. Empty if the mutant survived the last refresh."""
    searched: int = 0
    """How many candidates the mutant has survived, so that the next refresh tries others."""

    def candidate(self, number: int) -> int:
        """Return a seed to try. A mix of faults that caught the mutant once is likely to catch it again."""
        if self.seed is None:
            return number
        half, odd = divmod(number, 2)
        return half if odd else self.seed % VARIANT + (half + 1) * VARIANT


def load() -> dict[str, Recorded]:
    return msgspec.json.decode(FILE.read_bytes(), type=dict[str, Recorded])


def save(seeds: dict[str, Recorded]) -> None:
    lines = (f' "{name}": {json.dumps(msgspec.to_builtins(seeds[name]))}' for name in sorted(seeds))
    written = FILE.with_suffix(".new")
    written.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    written.replace(FILE)
