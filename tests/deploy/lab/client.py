"""An application that holds locks and contends for another: `python client.py CLIENT_TOML...`.

It runs inside the lab, with only the installed package, and has one broker for each file. It prints `holding`, then
`granted TOKEN SECONDS` for each contended grant, and `released` after SIGTERM. Any error, overlap or lost lock ends it
with a traceback.

On SIGUSR1 it also opens an idle session on each node with each file's present token. It prints `opened N` for each,
where N counts the files from 0. When a node closes one, it logs in with the same token, and prints `closed N OUTCOME`.
"""

import asyncio
import contextlib
import signal
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

from ticketing import TicketBroker

# The upgrade tests run this program with older releases, which may lack these modules.
lazy from ticketing.common.inputs.client_file import read_client_file
lazy from ticketing.operate.diagnostics.port_probe import probe
lazy from ticketing.protocol.fields import split_address
lazy from ticketing.protocol.handshake import READY, ClientHandshake


def report(*words):
    """Threads print too, so a line is one write."""
    print(" ".join(map(str, words)) + "\n", end="", flush=True)


def open_sessions(files):
    def stay(file, access, address):
        (host, port), handshake = split_address(address), ClientHandshake(access.token)
        tls = ssl.create_default_context(cafile=access.tls)
        with tls.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as session:
            while handshake.outcome is None:
                data = session.recv(4096)
                assert data
                session.sendall(handshake.feed(data) or b"")
            assert handshake.outcome == READY
            report("opened", file)
            with contextlib.suppress(OSError):
                while session.recv(4096):
                    pass
        report("closed", file, probe(address, access.token, tls, within_s=30).outcome)

    for number, file in enumerate(files):
        access = read_client_file(Path(file))
        for address in access.addrs:
            threading.Thread(target=stay, args=(number, access, address), daemon=True).start()


async def main(files):
    brokers, stop, inside = list(map(TicketBroker.from_config, files)), asyncio.Event(), []
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, open_sessions, files)

    async def contend(broker):
        while not stop.is_set():
            async with broker.lock("contended", wait=60, lease=15) as ticket:
                inside.append(ticket)
                await asyncio.sleep(0.2)
                assert inside == [ticket], "two holders"
                report("granted", ticket.token, time.monotonic())
                inside.clear()

    contenders = asyncio.gather(*map(contend, brokers * 2))
    async with contextlib.AsyncExitStack() as locks:
        for number, broker in enumerate(brokers):
            await locks.enter_async_context(broker.lock(f"held-{number}", wait=60, lease=30))
        report("holding")
        await contenders
    report("released")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
