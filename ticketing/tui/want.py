"""Deprecated: use `ticketing.tui.query`."""

from ticketing.tui.query import Query

Want = Query
