"""Statistics of waits and holds, for `ticketing locks stats` and the dashboard. See design/history.md."""
