"""The reference worker: one pipelined session, without retries, leases or a task for each caller."""

import asyncio
import json
import ssl
import sys
import time
from typing import Any

import uvloop

from benchmarks.figure import percentile
from benchmarks.rawclient import RawSession, connect_to_leader, owner
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply

WAIT_S = 255


async def repeat_pairs(
    session: RawSession, keys: list[bytes], lease_s: int, seconds: float
) -> dict[str, float]:
    """Run one caller for each key. Each does at least one pair."""
    end = time.monotonic() + seconds
    asked: dict[int, float] = {}
    waits: list[float] = []
    pairs, running = 0, len(keys)
    finished = asyncio.get_running_loop().create_future()

    def ask(key: bytes, now: float) -> None:
        asked[number := owner()] = now
        session.send(frames.encode_q(WAIT_S, lease_s, number, key))

    def on_reply(reply: Reply) -> None:
        nonlocal pairs, running
        op, token, number, _waited, key = reply
        now = time.monotonic()
        if op == frames.GRANTED_WAITED:
            waits.append(now - asked.pop(number))
            session.send(frames.encode_release(token, key))
        elif op == frames.RELEASED and now < end:
            pairs += 1
            ask(key, now)
        elif op == frames.RELEASED:
            running -= 1
            if not running:
                finished.set_result(None)
        elif op != frames.LEADER and not finished.done():
            finished.set_exception(RuntimeError(f"unexpected reply {reply!r}; the leader may have changed"))

    session.on_reply = on_reply
    for key in keys:
        ask(key, time.monotonic())
    await finished
    return {"pairs": pairs, "seconds": seconds, "p99_us": percentile(waits, 99) * 1e6, "heap_bytes": 0}


async def serve(settings: dict[str, Any]) -> None:
    tls = ssl.create_default_context(cafile=settings["ca_file"])
    session = await connect_to_leader(settings["addrs"], settings["token"], tls=tls)
    keys, lease_s = [key.encode() for key in settings["keys"]], settings["lease_ms"] // 1000
    await repeat_pairs(session, keys[:1], lease_s, 0)
    print("ready", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(json.dumps(await repeat_pairs(session, keys, lease_s, json.loads(line)["seconds"])), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(json.loads(sys.argv[1])))
