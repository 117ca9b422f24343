"""The compiled build covers the right modules and behaves like the source."""

from __future__ import annotations

import dataclasses
import importlib
import os
import shutil
import subprocess
import sys
import typing

import msgspec
import pytest

from tests.project.compiled.runs import COMPILED, PROJECT, differences, is_current, modules
from ticketing.native import is_compiled


def test_logic_is_compiled_and_struct_definitions_are_not() -> None:
    assert {"ticketing/raft/core.py", "ticketing/locks/table/record.py"} <= set(modules())
    assert {"ticketing/raft/messages.py", "ticketing/locks/commands.py"}.isdisjoint(modules())


def record_types(annotation, found):
    """Collect the structs, named tuples and dataclasses that an annotation refers to."""
    children = typing.get_args(annotation)
    is_record = isinstance(annotation, type) and (
        issubclass(annotation, (msgspec.Struct, tuple)) or dataclasses.is_dataclass(annotation)
    )
    if is_record and annotation not in found:
        found.add(annotation)
        children = typing.get_type_hints(annotation).values()
    for child in children:
        record_types(child, found)


def test_no_type_that_msgspec_decodes_is_compiled():
    """mypyc erases field annotations, so msgspec would reject valid messages or accept invalid ones."""
    for name in ("server.run", "config.load", "reports.models"):
        importlib.import_module(f"ticketing.{name}")
    never_decoded = {"Ended", "LoadedNode", "LockRecord", "NodeSettings", "ServerSettings"}
    found = set()
    for struct in msgspec.Struct.__subclasses__():
        if struct.__module__.startswith("ticketing.") and struct.__name__ not in never_decoded:
            record_types(struct, found)
    paths = {record.__module__.replace(".", "/") + ".py" for record in found}
    assert "ticketing/node/peers/rollback_detection.py" in paths
    assert not paths & set(modules())


def run_setup(tree, **environment):
    """Run setup.py without building. Return the words that it prints, including the names of its extensions."""
    code = (
        "import runpy, setuptools; "
        "setuptools.setup = lambda ext_modules=(), **_: print(*(one.name for one in ext_modules)); "
        "runpy.run_path('setup.py', run_name='__main__')"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tree, env=os.environ | environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.split()


def test_a_default_install_compiles_nothing(monkeypatch):
    monkeypatch.delenv("TICKETING_COMPILE", raising=False)
    assert run_setup(PROJECT) == []


def test_the_sources_say_that_they_are_not_compiled() -> None:
    assert is_compiled() == (PROJECT.name == COMPILED.name)


@pytest.mark.skipif(not is_current(COMPILED), reason="no compiled build of these sources: make compiled")
def test_a_seed_is_the_same_run_compiled_and_not() -> None:
    assert differences(list(range(20))) == []


@pytest.mark.slow
def test_mypyc_translates_every_listed_module(tmp_path):
    """The container image cannot be built otherwise. This stops before the C compiler, which takes minutes."""
    shutil.copytree(
        PROJECT / "ticketing", tmp_path / "ticketing", ignore=shutil.ignore_patterns("*.pyc", "*.so")
    )
    for name in ("pyproject.toml", "setup.py"):
        shutil.copy(PROJECT / name, tmp_path)
    extensions = run_setup(tmp_path, TICKETING_COMPILE="1")
    assert {path.removesuffix(".py").replace("/", ".") for path in modules()} <= set(extensions)
