"""A minimal HTTP client, so that tests control every byte of a request."""

import asyncio
import json
from typing import Any

TOKEN = "an admin token"


async def request_raw(
    address: str,
    method: str,
    path: str,
    body: object = None,
    *,
    token: str | None = TOKEN,
    tls: Any = None,
    headers: str = "",
) -> tuple[int, str, bytes]:
    """Return the status, headers and body of the response."""
    port = int(address.rpartition(":")[2])
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
    content = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
    head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {len(content)}\r\n{headers}"
    if token is not None:
        head += f"Authorization: Bearer {token}\r\n"
    writer.write(head.encode() + b"\r\n" + content)
    response = await reader.read()
    writer.close()
    top, _, rest = response.partition(b"\r\n\r\n")
    return int(top.split()[1]), top.decode(), rest


async def request(
    address: str,
    method: str,
    path: str,
    body: object = None,
    *,
    token: str | None = TOKEN,
    tls: Any = None,
    headers: str = "",
) -> tuple[int, Any]:
    """Return the status and the JSON of the response."""
    status, head, content = await request_raw(
        address, method, path, body, token=token, tls=tls, headers=headers
    )
    assert "application/json" in head
    return status, json.loads(content)


class EventReader:
    """One reader of the event stream."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def follow(cls, address: str, query: str = "", token: str = TOKEN) -> EventReader:
        port = int(address.rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        head = f"GET /v1/events{query} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
        writer.write(head.encode())
        top = await reader.readuntil(b"\r\n\r\n")
        assert b" 200 " in top, top
        assert b"application/jsonl" in top
        return cls(reader, writer)

    async def lines(self) -> list[Any]:
        """Return the objects in the next chunk, with None for a blank line. The list is empty at the end."""
        size = int(await self._reader.readline(), 16)
        data = await self._reader.readexactly(size + 2)
        if not size:
            return []
        return [
            json.loads(line) if line else None for line in data[:-2].decode().removesuffix("\n").split("\n")
        ]

    async def next(self) -> Any:
        (line,) = await self.lines()
        return line

    def close(self) -> None:
        self._writer.close()
