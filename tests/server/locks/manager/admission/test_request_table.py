"""Runs every case of `request_table.py`."""

from collections.abc import Callable

import pytest

from tests.server.locks.manager.admission.request_table import CELLS, Cell
from tests.server.locks.manager.harness import OWNER, Client, Harness
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Cancel, Extend
from ticketing.server.locks.manager.manager import ManagerLimits
from ticketing.server.locks.table.table import LockTable

OTHER_TOKEN = 7
NAMES = {1: "a", 2: "h", 9: "me"}


class Scene:
    """A harness with the clients of `request_table.py`, set up in a named state."""

    def __init__(self, state: str) -> None:
        self.a, self.h, self.me = Client("a"), Client("h"), Client("me")
        self.token = 0
        base, *notes = state.split(", ")
        limits = ManagerLimits(waiters_per_key=0) if "at a bound" in notes else None
        table = LockTable(1_000)
        if base == "held from an earlier term":
            table.apply([ChangeOwner(b"k", 0, OWNER + 1, 20)], 0)
        self.harness = Harness(limits, table=table)
        self.harness.now = 15_000_000_000  # the earlier term's lease is still running
        self._base(base, waited="waited" in notes)
        if "closed" in notes:
            self.harness.lock_manager.gate_open = False
        if "no budget" in notes:
            self.harness.budget = self.harness.reserve = 0
        if "no budget for grants" in notes:
            self.harness.budget = 0
        if "waited" in notes and base != "held":
            self.harness.acquire(self.h, 2)
            self.harness.propose()
        self.harness.write()
        self.harness.lock_manager.probes.clear()

    def _base(self, base: str, *, waited: bool) -> None:
        harness, a, h = self.harness, self.a, self.h
        if base.startswith(("held", "hand-over", "extend", "ending", "expiry", "lost hand-over")):
            if not base.endswith("earlier term"):
                harness.hold(a, 1)
            self.token = harness.table.held[b"k"].token
        if base == "held by an ended session":
            harness.write_and_end(a)
        elif base == "held" and waited:
            harness.acquire(h, 2)
        elif base == "hand-over in flight":
            harness.acquire(h, 2)
            harness.release(a, self.token)
        elif base == "extend in flight":
            harness.extend(a, self.token)
        elif base == "ending in flight":
            harness.release(a, self.token)
        elif base == "expiry in flight":
            harness.wait(20)
            harness.run()
        elif base == "grant in flight":
            harness.acquire(a, 1)
        elif base.startswith("lost"):
            gone = Client("gone")
            harness.acquire(gone, 9)
            if base == "lost hand-over in flight":
                harness.release(a, self.token)
            harness.propose()
            harness.end(gone)
        harness.propose()

    def request(self, words: str) -> None:
        harness, me, token = self.harness, self.me, self.token
        requests: dict[str, Callable[[], None]] = {
            "acquire": lambda: harness.acquire(me, 9),
            "acquire longer": lambda: harness.acquire(me, 9, lease=21),
            "acquire as a": lambda: harness.acquire(me, 1),
            "acquire longer as a": lambda: harness.acquire(me, 1, lease=21),
            "acquire as h": lambda: harness.acquire(me, 2),
            "try": lambda: harness.acquire(me, 9, wait=0),
            "try longer": lambda: harness.acquire(me, 9, wait=0, lease=21),
            "try as a": lambda: harness.acquire(me, 1, wait=0),
            "release": lambda: harness.release(me, token),
            "release other": lambda: harness.release(me, OTHER_TOKEN),
            "extend": lambda: harness.extend(me, token),
            "extend other": lambda: harness.extend(me, OTHER_TOKEN),
            "cancel": lambda: harness.cancel(me, 9),
            "cancel a": lambda: harness.cancel(me, 1),
            "cancel h": lambda: harness.cancel(me, 2),
        }
        if words in requests:
            requests[words]()
        elif words == "acquire being cancelled":
            harness.cancel(Client("canceller"), 9)
            harness.propose()
            harness.acquire(me, 9)
        elif words.endswith("cancelled"):
            harness.table.cancelled.add(OWNER + 9)
            requests[words.split(maxsplit=1)[0]]()
        elif words == "cancel h twice":
            harness.cancel(me, 2)
            harness.cancel(me, 2)
        elif words == "cancel mine asked twice":
            harness.acquire(me, 9)
            harness.acquire(me, 9)
            harness.cancel(me, 9)
        else:
            harness.acquire(me, 9, wait=0 if words == "cancel my try" else 10)
            harness.cancel(me, 9)

    def proposed(self) -> str:
        """Describe what the request proposed."""
        harness = self.harness
        before = len(harness.log)
        harness.run()
        harness.propose()
        words = [self._command(command) for entry in harness.log[before:] for command in entry]
        if harness.lock_manager.barriers.wanted:
            words.append("barrier")
        return ", ".join(words)

    def _command(self, command: object) -> str:
        if isinstance(command, ChangeOwner):
            expect = "a" if command.expect else "0"
            return f"change {expect}>{NAMES[command.owner - OWNER] if command.owner else '-'}"
        return {Extend: "extend", Cancel: "cancel"}[type(command)]  # type: ignore[index]

    def received(self, client: Client) -> str:
        """Describe a client's replies. The holder's fencing token is shown as 1, like its owner."""
        return " ".join(
            word.replace(str(self.token), "1") if self.token else word
            for word in self.harness.take_replies(client)
        )


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: f"{cell.request} - {cell.state}")
def test_cell(cell: Cell) -> None:
    scene = Scene(cell.state)
    harness = scene.harness
    token_before = harness.table.next_token
    scene.request(cell.request)
    at_once = scene.received(scene.me)
    assert at_once == cell.at_once
    assert scene.proposed() == cell.proposed
    probed = [f"probe {session}" for session in harness.lock_manager.probes]
    harness.drain()
    after = " ".join(filter(None, (at_once, scene.received(scene.me))))
    assert after == cell.me
    others = [f"{person}:{word}" for person in (scene.a, scene.h) for word in scene.received(person).split()]
    assert ",".join((*probed, *others)) == cell.others
    holder = cell.holder.removesuffix(" again")
    assert (NAMES[harness.holder] if harness.holder else "-") == holder
    if cell.holder.endswith("again"):
        # The grant in flight was undelivered and released, so this one has a new token.
        assert harness.table.next_token == token_before + 2
        assert harness.stats.counters["undeliverable"] == 1


def test_no_cell_is_listed_twice() -> None:
    assert len({(cell.request, cell.state) for cell in CELLS}) == len(CELLS)
