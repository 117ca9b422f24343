"""Cargo builds one copy of each compatible version, so a higher bound breaks a program that pins a lower one."""

import subprocess
import tomllib

from tests.support.cluster import checkout
from tests.support.needs import missing
from tests.support.releases import LAST_RELEASE
from tests.support.source_tree import PROJECT

MANIFEST = "clients/rust/Cargo.toml"


def bounds(tree):
    dependencies = tomllib.loads((tree / MANIFEST).read_text())["dependencies"]
    return {
        name: entry if isinstance(entry, str) else entry["version"] for name, entry in dependencies.items()
    }


def test_the_crate_keeps_the_released_bounds():
    try:
        released = bounds(checkout(LAST_RELEASE, "clients/rust"))
    except OSError, subprocess.CalledProcessError:
        missing("this test needs git and the project's history")
    current = bounds(PROJECT)
    for name in released.keys() & current.keys():
        assert current[name] == released[name], name
