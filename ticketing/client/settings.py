"""What a broker was made with, and who it says it is."""

from __future__ import annotations

import logging
import os
import socket
import ssl
import sys
from dataclasses import dataclass, field
from pathlib import Path

from ticketing.client.telemetry import Teller
from ticketing.clock import Clock, best_effort_elapsed_ns
from ticketing.protocol.fields import hello_text

_LOGGER = logging.getLogger("ticketing.client")


@dataclass(frozen=True)
class Settings:
    """The same for all clusters that a broker binds in its life."""

    addresses: tuple[str, ...]
    token: str = field(default="", repr=False)
    tls: ssl.SSLContext | None = None
    name: str = ""
    logger: logging.Logger = _LOGGER
    clock: Clock = best_effort_elapsed_ns
    teller: Teller | None = None

    def hello(self) -> bytes:
        """Program, host and pid, for operators. Of this very process, which may have been forked since."""
        program = self.name or Path(sys.argv[0]).name or "python"
        return hello_text(f"{program} {socket.gethostname()} {os.getpid()}")
