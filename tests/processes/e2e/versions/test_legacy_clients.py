"""Sessions that use the legacy `A` frame are counted, and can be refused without a restart."""

import asyncio
import struct

from tests.support.waiting import until_async
from ticketing.protocol import frames

NPM_ACQUIRE = b"A" + struct.pack(">HH", 0, 200) + b"concert/seat-17\n"
"""npm `saro-ticketing` 0.1.0 sends no owner, so "concert/" stands where the owner belongs."""


async def test_legacy_sessions_are_counted_and_refused_after_a_reload(make_cluster, open_session):
    cluster = make_cluster(1)
    cluster.start()
    node = await cluster.leader()
    current, legacy, npm = [await open_session(node) for _ in range(3)]
    await current.acquire(b"current", 0, 200)
    grants = [await legacy.acquire(key, 0, 200, published=True) for key in (b"a", b"b")]
    assert (await node.status())["sessions"]["legacy"] == 1

    node.config.write_text(
        node.config.read_text().replace("\n[node]\n", "\n[node]\nrefuse_legacy_clients = true\n")
    )
    await node.admin_request("POST", "/v1/reload", {})
    legacy.send(frames.encode_release(grants[0].token, b"a") + frames.encode_acquire(0, 200, 7, b"c"))
    npm.send(NPM_ACQUIRE)
    assert await asyncio.wait_for(asyncio.gather(legacy.over, npm.over), 10) == ["Elegacy_refused"] * 2
    replies = [(await current.acquire(key, 0, 5)).what for key in (b"a", b"b", b"c", b"seat-17")]
    assert replies == ["G", "T", "G", "G"]

    async def none_open():
        return (await node.status())["sessions"]["legacy"] == 0

    await until_async(none_open, "the legacy session has closed")
    counters = (await node.status())["counters"]
    assert (counters["legacy_sessions"], counters["legacy_refused"]) == (1, 2)
