"""What must be true after Anna has frozen past her lease and Ben has taken her key."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from tests.support.relay import Relay
from tests.support.waiting import until_sync

WROTE = "wrote"
DECLINED = "declined"
"""The holder chose not to write, as for a seat that is sold."""
FAILED = "failed"
"""The holder reported an error, such as a lost lease or a closed connection."""
SEAT = {"anna": 17, "ben": "017"}
"""The holders spell one seat differently, as two requests can."""


def check(anna, ben, stored, *, places=2):
    """Compare the holders' answers with the store.

    `stored` lists the names whose writes are in the store, or counts them. `places` is 1 for a single seat.
    """
    facts = f"anna {anna}, ben {ben}, stored {stored}"
    told = [name for name, answer in (("anna", anna), ("ben", ben)) if answer == WROTE]
    assert {anna, ben} <= {WROTE, DECLINED, FAILED}, f"an answer is unexpected: {facts}"
    assert len(told) <= places, f"a seat is sold twice: {facts}"
    agree = stored == len(told) if isinstance(stored, int) else sorted(stored) == told
    assert agree, f"the answers disagree with the store: {facts}"
    assert ben == WROTE or (ben == DECLINED and len(told) == places), f"ben did not finish: {facts}"


def freeze_before(statement, run, *, socket, expire):
    """Stop Anna before she sends the bytes `statement`, run Ben to his end, and wake her. Return both results.

    `run(name, port)` runs the sample against a loopback port, which leads to the database's Unix `socket`.
    `expire()` ends Anna's lease. If she has locked the mark, Ben finishes only through the sample's idle limit.
    """
    frozen, woken = threading.Event(), threading.Event()

    def hold(data):
        if statement in data:
            frozen.set()
            woken.wait()

    with ThreadPoolExecutor(2) as pool, closing(Relay(socket, hold)) as slow, closing(Relay(socket)) as fast:
        try:
            anna = pool.submit(run, "anna", slow.port)
            until_sync(lambda: frozen.is_set() or anna.done(), f"anna sends {statement}", 180)
            assert frozen.is_set(), f"anna ended without sending {statement}: {anna.result()}"
            expire()
            ben = pool.submit(run, "ben", fast.port)
            until_sync(ben.done, "ben finishes while anna is frozen; does the sample limit idle time?", 180)
        finally:
            woken.set()
        return anna.result(180), ben.result()
