"""Fencing on SQLite, where any write locks the whole database. A reader therefore writes too."""

from ticketing.fencing.marks import Execute, Marks

_WRITER = (
    "INSERT INTO {} AS mark (key, token) VALUES (:key, :token)"
    " ON CONFLICT (key) DO UPDATE SET token = max(mark.token, excluded.token)"
)
_READER = "INSERT OR IGNORE INTO {} (key, token) VALUES (:key, 0)"
_READ = "SELECT token FROM {} WHERE key = :key"


def fence(execute: Execute, marks: Marks) -> None:
    """Lock and check each mark. A writer also raises them."""
    for key in marks.keys:
        parameters = {"key": key, "token": marks.token}
        execute((_READER if marks.shared else _WRITER).format(marks.table), parameters)
        marks.require_current(key, execute(_READ.format(marks.table), parameters), raised=not marks.shared)
