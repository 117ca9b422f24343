"""Cargo builds one copy of each compatible version, so a higher bound breaks a program that pins a lower one.

An incompatible version gets a copy of its own. That breaks a program only if it shares the dependency's types with us.
"""

import re
import subprocess
import tomllib

from tests.support.cluster import checkout
from tests.support.needs import missing
from tests.support.releases import LAST_RELEASE
from tests.support.source_tree import PROJECT

MANIFEST = "clients/rust/Cargo.toml"
SHARED_WITH_PROGRAMS = ("log", "opentelemetry", "tokio")


def bounds(tree):
    dependencies = tomllib.loads((tree / MANIFEST).read_text())["dependencies"]
    return {
        name: entry if isinstance(entry, str) else entry["version"] for name, entry in dependencies.items()
    }


def series(bound):
    """The part of a version that compatible ones share: 1 for 1.41, and 0.3 for 0.3.4."""
    return re.match(r"(0\.)*\d+", bound)[0]


def test_the_crate_keeps_the_released_bounds():
    try:
        released = bounds(checkout(LAST_RELEASE, "clients/rust"))
    except OSError, subprocess.CalledProcessError:
        missing("this test needs git and the project's history")
    current = bounds(PROJECT)
    for name in released.keys() & current.keys():
        if name in SHARED_WITH_PROGRAMS or series(current[name]) == series(released[name]):
            assert current[name] == released[name], name
