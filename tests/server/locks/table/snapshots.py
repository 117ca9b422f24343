"""Read a table's snapshot, and load it into a new table."""

import msgspec

from ticketing.server.locks.table.restore import SnapshotLoader
from ticketing.server.locks.table.snapshot import SnapshotReader
from ticketing.server.locks.table.snapshot_header import SnapshotHeader
from ticketing.server.locks.table.table import LockTable

RECEIPT_NS = 5_000_000_000_000


def load(reader: SnapshotReader, slices: list[bytes], clock_ns: int = 0) -> LockTable:
    header = msgspec.msgpack.decode(msgspec.msgpack.encode(reader.header()), type=SnapshotHeader)
    loader = SnapshotLoader(header, RECEIPT_NS, clock_ns)
    for data in slices:
        loader.feed(memoryview(data))
    return loader.finish()


def read_all(reader: SnapshotReader, max_records: int = 3) -> list[bytes]:
    return list(iter(lambda: reader.next_slice(max_records), b""))
