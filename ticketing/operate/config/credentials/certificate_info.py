"""What `cert show` knows about one certificate. This module does not load `cryptography`."""

import time
from pathlib import Path
from typing import NamedTuple

from ticketing.protocol.reports.expiry import CHECK_DAYS, Period, warning_ms


class CertificateInfo(NamedTuple):
    """A node's own certificate, or that of a CA above it."""

    file: Path
    subject: str
    names: tuple[str, ...]
    """The DNS names and IP addresses that it lists."""
    begins_ms: int
    ends_ms: int
    days_left: int
    fault: str = ""
    """Why peers or clients would reject it. Empty if they accept it."""
    node: str | None = None
    """The node that it identifies. A CA's certificate identifies none."""

    @property
    def is_ca(self) -> bool:
        """Whether it belongs to a root or an intermediate CA."""
        return self.node is None

    @property
    def owner(self) -> str:
        """The node's name, or `CA`."""
        return self.node or "CA"

    @property
    def period(self) -> Period:
        """When it becomes valid and when it expires, in Unix milliseconds."""
        return self.begins_ms, self.ends_ms

    def as_json(self) -> dict[str, object]:
        """Return it under the released JSON keys."""
        return {
            "place": self.node,
            "file": str(self.file),
            "subject": self.subject,
            "names": list(self.names),
            "begins_ms": self.begins_ms,
            "ends_ms": self.ends_ms,
            "days_left": self.days_left,
            "faults": [self.fault] if self.fault else [],
        }


def expires_soon(period: Period) -> bool:
    """Whether a certificate with this period is so near its end that `cert show` warns by default."""
    return time.time() * 1_000 > warning_ms(period, CHECK_DAYS)
