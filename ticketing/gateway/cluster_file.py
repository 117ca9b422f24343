"""Follow the file that names the cluster's addresses and TLS mode.

As in a library, a change takes effect only after a connection has failed. If the new addresses then fail too, the
gateway returns to those that worked last. A file that arrives before its hosts run therefore stops no gateway.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from ticketing.client import TicketError
from ticketing.client.options import arguments, tls
from ticketing.client.options.access import Configured, may_switch_to
from ticketing.inputs.client_file import Access
from ticketing.inputs.problems import ConfigError
from ticketing.server.log import Log

POLL_S = 1.0


class ClusterFile:
    """Keeps the file's last usable settings in memory, without its client token. All brokers share it."""

    def __init__(self, first: Access, read: Callable[[], Access]) -> None:
        """`read` may block, and raises `ConfigError` for an unusable file."""
        self._read = read
        self._latest = self.in_use = first.addrs, first.tls
        """The addresses and the TLS mode for new brokers and probes."""
        self.working_addrs = first.addrs
        """The addresses of the last token check or probe that succeeded."""

    def switch_from(self, addrs: tuple[str, ...], mode: str) -> None:
        """Choose what to try after these settings have failed. The TLS mode never goes back."""
        if (addrs, mode) == self._latest:
            self.in_use = self.working_addrs, mode
        else:
            self.in_use = self._latest

    def reload_broker(self, token: str) -> Configured:
        """Return the settings for a broker whose connection has failed. It keeps its caller's client token."""
        addrs, mode = self.in_use = self._latest  # One read, because any thread may call this.
        return Configured(addrs, token, mode)

    async def poll(self, log: Log) -> None:
        """Keep reading the file. A thread does that, so that a slow disk delays no holder."""
        reported = ""
        while True:
            await asyncio.sleep(POLL_S)
            try:
                addrs, mode = await asyncio.to_thread(self._load)
            except (ConfigError, TicketError) as error:
                if str(error) != reported:
                    reported = str(error)
                    message = "Cannot read the configuration, so the old one stays in use. Correct the file."
                    log("warning", "configuration unusable", message=message, reason=reported)
                continue
            reported = ""
            if (addrs, mode) != self._latest:
                self._latest = addrs, mode
                message = "The cluster's addresses or TLS mode have changed."
                log("info", "configuration changed", message=message, addrs=",".join(addrs), tls=mode)

    def _load(self) -> tuple[tuple[str, ...], str]:
        found = self._read()
        arguments.addresses(found.addrs)  # Raises if a broker would refuse them.
        _, mode = self._latest
        if found.tls != mode and may_switch_to(found.tls):
            tls.context(found.tls, logging.getLogger(__name__))  # Raises if the CA file is unusable.
            mode = found.tls
        return found.addrs, mode
