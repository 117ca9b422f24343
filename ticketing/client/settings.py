"""A broker's validated options."""

from __future__ import annotations

import os
import socket
import ssl
import sys
from dataclasses import dataclass, field
from pathlib import Path

from ticketing.client.telemetry import ClientLogger, EventEmitter
from ticketing.clock import Clock
from ticketing.protocol.fields import hello_text


@dataclass(frozen=True)
class Settings:
    """Options shared by all of a broker's connections."""

    addresses: tuple[str, ...]
    tokens: tuple[str, ...] = field(repr=False)
    """Spellings of the client token, in the order in which they are tried."""
    tls: ssl.SSLContext | None
    name: str
    logger: ClientLogger
    clock: Clock
    events: EventEmitter | None

    def hello(self) -> bytes:
        """Return the program name, host and current process ID, which operators see as the lock holder."""
        program = self.name or Path(sys.argv[0]).name or "python"
        return hello_text(f"{program} {socket.gethostname()} {os.getpid()}")
