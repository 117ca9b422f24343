"""The rule of `ticketing.server.shell.state_dir.LeaseFile`, for disks that exist only in memory."""

import json


def belongs_to(bound, written_for: bytes | None, record: bytes | None) -> bool:
    """Return whether a bound that was written beside one `record.json` is valid beside another.

    A trailing space marks a copied file.
    """
    if written_for == record:
        return True
    if record is None or record != record.strip():
        return False
    fields = json.loads(record)
    return bound.announced(fields["domain"], int(fields.get("incarnation", 0)))


def cover_of(bound, written_for: bytes | None, record: bytes | None, *, final: bool):
    """Return the cover that was stored with a bound, if it is valid beside this `record.json`."""
    if bound is None or not bound.cover or record is None:
        return None
    kept = not final and json.loads(record).get("directory") == str(bound.cover.directory)
    return bound.cover if kept or written_for == record else None
