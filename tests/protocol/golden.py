"""Loads the golden frames, which the Rust tests also use."""

import json
from pathlib import Path
from typing import Any

GOLDEN: dict[str, list[dict[str, Any]]] = json.loads(
    Path(__file__).with_name("golden.json").read_text("utf-8")
)


def named(section: str) -> tuple[list[dict[str, Any]], list[str]]:
    """Return a section's cases and ids for `parametrize`."""
    cases = GOLDEN[section]
    return cases, [case.get("name", "") for case in cases]
