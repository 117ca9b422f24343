"""Keys from arbitrary text: `key_of`, and the decorators' templates."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import PurePosixPath
from typing import NamedTuple
from uuid import UUID

import pytest
lazy import sqlalchemy
lazy from sqlalchemy import orm

from tests.conformance.vectors import KEYS
from ticketing import InvalidInputError, TicketBroker, key_of
from ticketing.protocol.fields import marker_of


def test_shared_vectors():
    for case in KEYS["keys"]:
        if case.get("error"):
            with pytest.raises(InvalidInputError, match="prefix: expected at most 95 bytes"):
                key_of(case["prefix"], case["name"])
        else:
            assert key_of(case["prefix"], case["name"]) == case["key"]
    for case in KEYS["markers"]:
        assert marker_of(case["key"]) == case["marker"]


def test_lone_surrogates_stay_distinct():
    assert key_of("a/", "\ud800").encode() != key_of("a/", "\ud801").encode()


def test_name_must_be_text():
    with pytest.raises(InvalidInputError, match="name: expected a str, not int"):
        key_of("a/", 7)


@pytest.fixture
def locked_key(threaded):
    def call(template, value):
        broker.lock(template)(lambda value: None)(value)
        return threaded.server.log[-1].key.decode()

    with TicketBroker([threaded.address]) as broker:
        yield call


@dataclass
class Customer:
    id: object
    name: str = "Acme Ltd"


@dataclass(frozen=True)
class Seat:
    show: object
    row: str = "<front row>"


@dataclass(frozen=True, repr=False)
class Opaque:
    id: int


class Pair(NamedTuple):
    left: object
    right: object


class Row:
    def __str__(self):
        return "Row object (7)"


@pytest.mark.parametrize(
    "value",
    [
        "Acme Ltd",
        "Anna <anna@shop.example> {0x12345678}",
        "https://shop.example/" + "a" * 120,
        datetime(2026, 1, 1, 3, tzinfo=UTC),
        [1, ("<", HTTPStatus.OK)],
        PurePosixPath("my {files}"),
        Seat(datetime(2026, 1, 1, 3, tzinfo=UTC)),
        Pair(UUID(int=7), Seat((1.5, None))),
    ],
    ids=lambda value: type(value).__name__,
)
def test_template_digests_the_text_after_its_prefix(locked_key, value):
    assert locked_key("a{{/{value}/pdf", value) == key_of("a{/", f"{value}/pdf")


@pytest.mark.parametrize("value", [7, "東京", {1}, "a" * 126], ids=range(4))
def test_valid_key_does_not_change(locked_key, value):
    assert locked_key("a/{value}", value) == f"a/{value}"


@pytest.mark.parametrize(
    "value",
    [
        *(object(), [object()], {"a", "b"}, {"id": 7}, Row(), Opaque(7)),
        *(Customer(7), [Customer(7)], Seat(Customer(7)), Seat(frozenset("ab")), Pair(1, {})),
    ],
)
def test_text_that_differs_between_workers_is_refused(locked_key, threaded, value):
    with pytest.raises(InvalidInputError, match=r"key: \{value\} gives .* differ between workers"):
        locked_key("a/{value}", value)
    assert not threaded.server.log


@pytest.mark.framework
@pytest.mark.parametrize(
    ("template", "wrap"),
    [
        ("a/{value}", lambda row: row),
        ("a/{value.left}", lambda row: Pair(row, 1)),
        ("a/{value}", lambda row: [row]),
    ],
)
def test_model_of_sqlalchemy_is_refused_whatever_it_prints(locked_key, threaded, template, wrap):
    class Account:
        def __repr__(self):
            return "Acme"

    mapping = orm.registry()
    key = sqlalchemy.Column("id", sqlalchemy.Integer, primary_key=True)
    mapping.map_imperatively(Account, sqlalchemy.Table("accounts", mapping.metadata, key))
    with pytest.raises(
        InvalidInputError, match=r"contains the model Account, .* such as \{value[.a-z]*\.id\}"
    ):
        locked_key(template, wrap(Account(id=7)))
    assert not threaded.server.log
    assert locked_key("a/{value.id}", Account(id=7)) == "a/7"
    assert locked_key("a/{value}", UUID(int=7)) == f"a/{UUID(int=7)}"


WITH_DJANGO = """
import sys, django, pytest
from django.conf import settings
from django.utils.functional import SimpleLazyObject
from ticketing import InvalidInputError, TicketBroker

settings.configure(INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"])
django.setup()
from django.contrib.auth.models import User

greet = TicketBroker([sys.argv[1]]).lock("user/{user}", wait=0)(lambda user: None)
for user in User(username="anna"), SimpleLazyObject(lambda: User(username="anna")):
    with pytest.raises(InvalidInputError, match="contains the model User"):
        greet(user)
"""


@pytest.mark.framework
def test_model_of_django_is_refused_also_behind_a_proxy(threaded):
    subprocess.run([sys.executable, "-c", WITH_DJANGO, threaded.address], check=True, timeout=60)


@pytest.mark.parametrize("value", [UUID(int=7), [1, UUID(int=7)], HTTPStatus.OK, None], ids=range(4))
def test_id_of_any_class_is_accepted(locked_key, value):
    assert locked_key("a/{value} pdf", value) == key_of("a/", f"{value} pdf")


def test_only_the_named_part_of_an_argument_counts(locked_key):
    expected = key_of("a/", "Acme Ltd")
    assert locked_key("a/{value.name}", Customer(object())) == expected
    assert locked_key("a/{value[id]}", {"id": "Acme Ltd"}) == expected


@pytest.mark.parametrize("template", ["my job", "my job/{value}", "a" * 96 + "{value}", ""], ids=range(4))
def test_unusable_prefix_is_refused_as_a_key(locked_key, template):
    with pytest.raises(InvalidInputError, match=r"^key: "):
        locked_key(template, "Acme Ltd")
