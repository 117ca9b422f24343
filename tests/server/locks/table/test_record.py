"""Records behave alike in both builds, although only the compiled one runs their `__init__`."""

import ast
import gc
import re
from pathlib import Path

import ticketing
from ticketing.server.locks.change import UNKNOWN_WAIT
from ticketing.server.locks.table.record import Ended, GroupRecord, LockRecord

FIELDS = (b"seat", 7, 0, 1 << 63, "shop", 30, 1_000, -5)


def test_the_garbage_collector_tracks_no_record_and_none_has_a_dict():
    held, group = LockRecord(*FIELDS), GroupRecord(*FIELDS)
    held.newer, group.older = group, held
    for record in (held, group, Ended(held, 1, 8, 2_000, expired=False, by="")):
        assert not gc.is_tracked(record)
        assert not hasattr(record, "__dict__")


def test_records_with_equal_fields_are_different_grants():
    assert len({LockRecord(*FIELDS), LockRecord(*FIELDS)}) == 2


def test_a_group_replaces_the_defaults_of_a_plain_lock():
    held, group = LockRecord(*FIELDS), GroupRecord(*FIELDS)
    group.keys, group.limit, group.slot = (b"pool",), 3, 2
    assert (held.plain, held.keys, held.limit, held.slot) == (True, (b"seat",), 0, 0)
    assert (group.plain, group.keys, group.limit, group.slot) == (False, (b"pool",), 3, 2)


def acyclic_constructors():
    for path in Path(ticketing.__file__).parent.rglob("*.py"):
        for source in re.findall(
            r"(?ms)^@mypyc_attr\(acyclic=True\)\n(class .*?)(?=^\S|\Z)", path.read_text()
        ):
            (cls,) = ast.parse(source).body
            yield from (each for each in cls.body if getattr(each, "name", "") == "__init__")


def test_an_acyclic_class_only_stores_its_arguments():
    constructors = list(acyclic_constructors())
    assert constructors
    for init in constructors:
        steps = [ast.unparse(step) for step in init.body]
        without_docstrings = [step for step in steps if not step.startswith(("'", '"'))]
        assert without_docstrings == [f"self.{each.arg} = {each.arg}" for each in init.args.args[1:]]


def test_an_argument_keeps_its_default():
    assert (LockRecord(*FIELDS).waited_ms, GroupRecord(*FIELDS, 7).waited_ms) == (UNKNOWN_WAIT, 7)
