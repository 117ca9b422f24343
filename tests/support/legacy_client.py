"""A minimal client for nodes that run in the test's own process."""

import asyncio
import base64
import hashlib
import ssl
import struct

from ticketing.protocol.fields import split_address

TOKEN = "a client token"
OWNER = (1 << 63) + 5


class Client:
    """A minimal client for the legacy wire protocol."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def dial(cls, address: str, context: ssl.SSLContext | None = None) -> tuple[Client, bytes]:
        host, port = split_address(address)
        client = cls(*await asyncio.open_connection(host, port, ssl=context))
        banner = await client.reader.readline()
        nonce = banner.split(b" ", 1)[1].strip()
        digest = hashlib.sha256(TOKEN.encode() + nonce).digest()
        client.writer.write(base64.urlsafe_b64encode(digest).rstrip(b"=") + b"\n")
        return client, banner

    async def line(self) -> bytes:
        return await self.reader.readline()

    async def led_by(self, address: bytes) -> None:
        """Wait until the node announces `address` as the leader."""
        while (line := await self.line()) != b"L" + address + b"\n":
            assert line == b"\n"

    def acquire(self, key: bytes, *, wait: int, lease: int) -> None:
        self.writer.write(b"A" + struct.pack(">HHQ", wait, lease, OWNER) + key + b"\n")

    async def granted(self, key: bytes) -> int:
        answer = await self.reader.readexactly(17 + len(key) + 1)
        assert answer[:1] == b"A"
        assert answer[17:] == key + b"\n"
        token, owner = struct.unpack(">QQ", answer[1:17])
        assert owner == OWNER
        return int(token)
