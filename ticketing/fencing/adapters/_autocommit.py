"""Keeps PyMySQL and mysqlclient from storing a write after a deadlock or a reconnect has ended the transaction.

Invariant: autocommit is off before the next statement. The block then misses its savepoint, and rolls everything back.
Refusing a reconnect instead would make a program's retry loop spin, and leave its connection closed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ticketing.fencing import mysql
from ticketing.fencing.adapters.drivers import Override, is_a

_RECONNECTS = ("ping", "connect")


class AutocommitGuard:
    def __init__(self, driver: Any) -> None:
        self._driver = driver
        self._lost = False
        self.turned_off = False

    def methods(self) -> dict[str, Callable[..., Any]]:
        """Return the replacements for the driver's methods."""
        return {
            name: partial(self._call, name, getattr(self._driver, name))
            for name in ("query", "next_result", "store_result", *_RECONNECTS)
            if hasattr(self._driver, name)
        }

    def _call(self, name: str, method: Callable[..., Any], /, *arguments: object, **options: object) -> Any:
        if self._lost and name == "query":
            # After any earlier `ping(True)`, mysqlclient reports the loss once, and reconnects within a later query.
            self.turned_off = True
            method("SET autocommit = 0")
        try:
            result = method(*arguments, **options)
        except Exception as error:
            self._lost |= mysql.is_disconnect(error)
            if mysql.may_have_rolled_back(error):
                self._turn_off()
            raise
        if name in _RECONNECTS:
            self._turn_off()
        return result

    def _turn_off(self) -> None:
        if self._driver.get_autocommit():
            self.turned_off = True
            self._driver.autocommit(False)


def guard_under_orm(driver: Any) -> list[Override]:
    """An ORM has turned autocommit off, and only mysqlclient forgets that when it reconnects."""
    forgets = is_a(driver, "MySQLdb.connections", "Connection") and not driver.get_autocommit()
    return [Override(driver, **AutocommitGuard(driver).methods())] if forgets else []
