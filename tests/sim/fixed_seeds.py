"""The seeds that the test suites run."""

from __future__ import annotations

QUICK = range(20)
CAMPAIGN = range(20, 500)
