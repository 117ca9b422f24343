"""A broker's validated options."""

from __future__ import annotations

import os
import socket
import sys
from dataclasses import dataclass
from pathlib import Path

from ticketing.client.options.access import ClusterAccess
from ticketing.client.telemetry import ClientLogger, EventEmitter
from ticketing.clock import Clock
from ticketing.protocol.fields import hello_text

DIRECT_CONNECTIONS = 8
"""The default limit per process. Each is a session on the leader, and further threads share the background loop."""


@dataclass(frozen=True)
class Settings:
    """Options shared by all of a broker's connections."""

    access: ClusterAccess
    name: str
    logger: ClientLogger
    clock: Clock
    events: EventEmitter | None
    direct_connections: int = DIRECT_CONNECTIONS

    def hello(self) -> bytes:
        """Return the program name, host and current process ID, which operators see as the lock holder."""
        program = self.name or Path(sys.argv[0]).name or "python"
        return hello_text(f"{program} {socket.gethostname()} {os.getpid()}")
