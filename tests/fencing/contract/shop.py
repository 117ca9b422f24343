"""One seller with one driver: the steps of a sale, and the checks that follow every sale."""

import re
from contextlib import contextmanager

from tests.fencing.contract.seller import PATIENCE_S
from tests.support.relay import Relay
from tests.support.waiting import until_sync

KEY = "seat"


def until(condition, what):
    return until_sync(condition, what, PATIENCE_S, step_s=0.001)


class Shop:
    def __init__(self, seller, driver, db, node):
        self.seller, self.driver, self.db, self.node = seller, driver, db, node
        self.broker = node.broker()
        self.relay = Relay(db.socket)
        self.token = self.settings = None
        self._options = {}

    def close(self):
        self.relay.close()
        self.db.close()
        for token in self.holders():
            self.broker.release_sync(KEY, token)
        self.broker.close()

    def connect(self):
        defaults = {"url": self.db.url(self.relay.port), "config": str(self.node.config)}
        self.seller.ask("open", driver=self.driver.name, **defaults | self._options)
        self.settings = self.read_settings()
        assert self.settings.get("value") or "query_timeout_ms" in self._options, self.settings

    @contextmanager
    def connected(self, **options):
        """Use a new connection with these options of `open`."""
        self._options = options
        self.connect()
        yield
        self._options, self.relay.target = {}, self.db.socket
        self.connect()

    def read_settings(self):
        self.seller.tell("query", sql=self.db.settings)
        return self.seller.hear("ok")

    def holders(self):
        return [holder.token for holder in self.broker.inspect_sync(KEY).holders]

    def clear(self):
        self.db.run("DELETE FROM sales")
        self.db.run("DELETE FROM ticketing_marks")

    # --- The steps of a sale

    def start(self, **options):
        self.token = None
        options = {"keys": [KEY]} | self.driver.options | options
        self.seller.tell("sell", **{name: value for name, value in options.items() if value is not None})

    def proceeds(self):
        """Wait for the body to begin or to finish its step. Return False if the call ends instead."""
        event = self.seller.peek("working", "ran", "ended", within_s=PATIENCE_S)
        assert event, "the sale neither proceeds nor ends"
        if event["event"] == "ended":
            return False
        self.token = int(self.seller.hear(event["event"]).get("token") or self.token)
        return True

    def step(self, do, **arguments):
        self.seller.tell(do, **arguments)
        return self.proceeds()

    @property
    def insert(self):
        return f"INSERT INTO sales VALUES ({self.token})"

    def begin(self, **options):
        """Start a sale, and wait until its body has written."""
        self.start(**options)
        self.write()

    def write(self):
        assert self.proceeds(), self.seller.peek("ended")
        assert self.step("sql", sql=self.insert), self.seller.peek("ended")

    def carry_on(self):
        """Let the body return, unless a fault has ended it."""
        if self.proceeds():
            self.seller.tell("return")

    def commit(self):
        self.seller.tell("return")
        assert not self.seller.hear("ended").get("error")
        return self.token

    def sell(self, **options):
        self.begin(**options)
        return self.commit()

    # --- The checks

    def check(self, *, sold, cause=None, status=None, in_doubt=False, marks=None):
        """Wait for the end of the call, and check what holds after every sale.

        Args:
            sold: Whether the call must succeed, or None if the fault leaves that open.
            cause: A pattern for the error, if the call fails.
            status: The error's HTTP status.
            in_doubt: The commit itself was interrupted, so a failed call may have stored the sale.
            marks: The marks table afterwards. By default it has the sale's mark if the sale is stored.

        """
        told = self.seller.hear("ended")
        error = told.get("error")
        assert sold in (None, not error), told
        if error:
            assert re.search(cause, error, re.IGNORECASE), "the error does not name the cause"
            assert status in (None, told["status"]), told
        self.check_no_transaction()
        stored = self.db.sales()
        if not (error and in_doubt):
            assert stored == ([] if error else [self.token]), told
        assert self.db.marks() == ({KEY: token for token in stored} if marks is None else marks)  # noqa: B035
        self.clear()
        self.check_next_holder()
        self.check_connection()

    def check_no_transaction(self):
        # The server needs a moment to notice a closed connection.
        until(lambda: not self.db.has_transaction(), "no transaction is open")

    def check_next_holder(self):
        """The seller's lease outlasts this wait, so only a release ends it."""
        with self.broker.lock(KEY, wait=PATIENCE_S) as ticket:
            self.db.fence(ticket)

    def write_outside(self):
        """Write without the block, and return the error if there is one."""
        self.seller.tell("write", sql="INSERT INTO sales VALUES (0)")
        return self.seller.hear("ok").get("error")

    def recover(self, error, links):
        """Do what a program does after it has met a broken connection."""
        if self.driver.pooled:
            return  # A pool may learn of a broken connection only by using it.
        until(lambda: not links & self.relay.links, f"the connection is closed after {error}")
        if self.driver.reconnects:
            self.seller.ask("reconnect")
        else:
            self.connect()

    def check_connection(self):
        """The connection is as before, if need be after a reconnect, and commits nothing of the last sale."""
        links = set(self.relay.links)  # A driver may open another by itself.
        # The write comes first, because reading the settings would end a transaction that the sale has left open.
        if error := self.write_outside():
            self.recover(error, links)
            assert not self.write_outside()
        assert self.db.sales() == [0], "another connection must see exactly the write after the block"
        self.db.run("DELETE FROM sales")
        assert self.read_settings() == self.settings
        assert [self.sell()] == self.db.sales()
        self.clear()
