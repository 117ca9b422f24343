"""A release names its client in the log only if that is not the holder."""

import pytest

from tests.server.locks.manager.harness import Client
from ticketing.protocol.rights import Rights
from ticketing.server.locks.token_names import holder_label


def session(title, token_name):
    client = Client(title)
    client.rights = Rights(token_name)
    return client


@pytest.mark.parametrize("note", ["", "order 7"])
@pytest.mark.parametrize(
    ("holder", "releaser", "by"),
    [
        (("a", ""), ("a", ""), ""),
        (("a", "team"), ("a", "team"), ""),
        (("a", "team"), ("b", "team"), holder_label("client b at host-b", "team")),
        (("a", "team"), ("a", "support"), holder_label("client a at host-a", "support")),
        (("a", "team"), ("a", ""), "client a at host-a"),
    ],
)
def test_the_holder_is_known_by_its_name_and_its_token_name(harness, note, holder, releaser, by):
    harness.want(session(*holder), 1, note=note)
    harness.drain()
    harness.release(session(*releaser), harness.table.held[b"k"].token)
    harness.propose()
    assert [command.by for command in harness.in_flight] == [by]
