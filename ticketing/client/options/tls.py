"""The four TLS modes. A connection never falls back to a weaker mode."""

from __future__ import annotations

import ssl
from logging import Logger
from pathlib import Path

from ticketing.client.errors import TicketError, TicketErrorKind
from ticketing.client.options.arguments import invalid
from ticketing.client.telemetry import ClientLogger

OFF = "off"
SYSTEM_ROOTS = "system-roots"
INSECURE = "insecure-skip-verify"

TlsMode = str | Path | None
"""`off` (also None), `system-roots`, `insecure-skip-verify`, or the path of a CA file."""


def context(mode: TlsMode, logger: Logger | ClientLogger) -> ssl.SSLContext | None:
    """Return the TLS context for a mode, or None for plain TCP. An unusable CA file raises kind `io`."""
    if mode is None or mode == OFF:
        return None
    if mode == SYSTEM_ROOTS:
        tls = ssl.create_default_context()
    elif mode == INSECURE:
        logger.warning("TLS verification is off, so anyone on the network path can impersonate the cluster")
        tls = ssl.create_default_context()
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    elif not str(mode):
        raise invalid(
            "tls", mode, "a mode or the path of a CA file", f"{mode!r} is neither a mode nor a path"
        )
    else:
        try:
            tls = ssl.create_default_context(cafile=str(mode))
        except OSError as error:
            hint = f"tls: no CA file {str(mode)!r}"
            if Path(mode).exists():
                hint = f"tls: {str(mode)!r} is not a usable CA file"
            modes = f"the modes are {OFF}, {SYSTEM_ROOTS}, {INSECURE} and the path of a CA file"
            raise TicketError(TicketErrorKind.IO, f"{hint} ({error}); {modes}") from error
    tls.minimum_version = ssl.TLSVersion.TLSv1_2
    return tls


def absolute(mode: TlsMode) -> TlsMode:
    """Return a CA file as an absolute `Path`, and any other mode unchanged."""
    return mode if mode in (None, "", OFF, SYSTEM_ROOTS, INSECURE) else Path(str(mode)).absolute()


def verified(tls: ssl.SSLContext | None) -> bool:
    """Return whether servers must prove their host name."""
    return tls is not None and tls.verify_mode == ssl.CERT_REQUIRED and tls.check_hostname
