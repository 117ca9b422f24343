"""The rule of `ticketing.server.state_dir.LeaseFile`, for disks that exist only in memory."""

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
