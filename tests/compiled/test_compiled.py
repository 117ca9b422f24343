"""The compiled build covers the right modules and behaves like the source."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.compiled.runs import COMPILED, PROJECT, differences, is_current, modules
from ticketing.native import is_compiled


def test_logic_is_compiled_and_struct_definitions_are_not() -> None:
    assert {"ticketing/raft/core.py", "ticketing/locks/table/table.py"} <= set(modules())
    assert {"ticketing/raft/messages.py", "ticketing/locks/commands.py"}.isdisjoint(modules())


def test_a_default_install_compiles_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TICKETING_COMPILE", raising=False)
    code = (
        "import runpy, setuptools; setuptools.setup = lambda **what: print(what); "
        "runpy.run_path('setup.py', run_name='__main__')"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=PROJECT, capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "{}"


def test_the_sources_say_that_they_are_not_compiled() -> None:
    assert is_compiled() == (PROJECT.name == COMPILED.name)


@pytest.mark.skipif(not is_current(COMPILED), reason="no compiled build of these sources: make compiled")
def test_a_seed_is_the_same_run_compiled_and_not() -> None:
    assert differences(list(range(20))) == []
