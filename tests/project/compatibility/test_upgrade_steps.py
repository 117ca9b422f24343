"""A public name may leave only with an upgrade step that mentions it."""

import pytest

from tests.project.compatibility.upgrade_steps import unannounced, upgrade_steps
from tests.support.releases import LAST_VERSION

CURRENT = {
    "command ticketing locks list --json",
    "config node.toml node.name",
    "exit 0 OK",
    "metric ticketing_waiters gauge",
    "python TicketBroker.semaphore(weight) default 2",
    "route GET /v1/status 200 process.settings.node.name",
    "ticketing.Ticket: public long token()",
}


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("command ticketing locks list --limit VALUE", "--limit"),
        ("command ticketing locks list argument 0", "list"),
        ("command ticketing locks stats --json", "stats"),
        ("config node.toml node.colour", "colour"),
        ("exit 9 INCOMPLETE", "9"),
        ("metric ticketing_waiters counter", "ticketing_waiters"),
        ("metric ticketing_waiters label kind", "label"),
        ("python Holder.weight", "Holder"),
        ("python TicketBroker.semaphore(weight) default 1", "weight"),
        ("route GET /v1/status 200 process.settings.node.colour", "colour"),
        ("ticketing.Keys: public static java.lang.String of(java.lang.String)", "Keys"),
        ("ticketing.Ticket: is java.lang.AutoCloseable", "Ticket"),
        ("ticketing.Ticket: public int token()", "token"),
    ],
)
def test_a_step_must_write_the_name_as_code(line, name):
    assert unannounced([line], CURRENT, f"Replace {name} with `{name}_2`.") == {name: [line]}
    assert unannounced([line], CURRENT, f"Stop using `{name}`.") == {}


def test_only_the_upgrade_steps_since_the_last_release_count():
    changelog = (
        "# Changelog\n\n## Unreleased\n\n### Upgrade steps\n#### New\n### Removed\nOther\n"
        f"\n## {LAST_VERSION} (date)\n\n### Upgrade steps\n#### Old\n"
    )
    assert upgrade_steps(changelog) == "#### New\n"
