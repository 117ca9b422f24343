"""The certificates that an admin client trusts."""

import ssl
from contextlib import suppress
from pathlib import Path

from ticketing.common.inputs.files import FILE_BYTES_MAX
from ticketing.common.paths import is_file
from ticketing.common.tls_trust import trusting
from ticketing.operate.api_client.errors import AdminError, tls_reason


class Trust:
    """A TLS context that follows its CA file, so that a long command such as `top` outlives a rotation."""

    def __init__(self, mode: str) -> None:
        """`mode` is a TLS mode other than `off`. Raise `AdminError` if it names an unusable CA file."""
        self._file = None if mode in ("system-roots", "insecure-skip-verify") else mode
        try:
            self._loaded = self._read()
            self._context = self._new_context()
        except OSError as error:
            reason = tls_reason(error) if isinstance(error, ssl.SSLError) else str(error.strerror).lower()
            raise AdminError("tls", f"cannot use the CA file {mode}: {reason}") from None
        if mode == "insecure-skip-verify":
            self._context.check_hostname = False
            self._context.verify_mode = ssl.CERT_NONE

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        with suppress(OSError):  # The last good CA stays while the file is being replaced.
            if (content := self._read()) != self._loaded:
                self._context = self._new_context()
                self._loaded = content
        return self._context

    def _new_context(self) -> ssl.SSLContext:
        return trusting(file=self._file) if self._file else ssl.create_default_context()

    def _read(self) -> tuple[bytes, int] | None:
        """Return enough to notice a change. A bundle beyond the limit is valid, so its size stands for the rest."""
        if not self._file or not is_file(path := Path(self._file)):
            return None  # A pipe can be read only once, so it is left to OpenSSL.
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX), path.stat().st_size
