"""Deliberate bugs in the Python client, each of which the conformance scenarios must catch.

`python -m tests.conformance.mutants [NAME...]` applies them one at a time to a copy of the tree.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

PROJECT = Path(__file__).parents[2]
SCRIPTED = "python and not clusters"
"""Selects the scenarios that need no real nodes."""


class Mutant(NamedTuple):
    name: str
    file: str
    """Relative to the `ticketing` package."""
    old: str
    new: str

    def mutated_source(self):
        text = (PROJECT / "ticketing" / self.file).read_text()
        assert text.count(self.old) == 1, f"update {self.name}: its text must occur once in {self.file}"
        return text.replace(self.old, self.new)


MUTANTS = (
    Mutant(
        "silent-session-kept-for-a-minute",
        "client/net/session.py",
        "SILENCE_NS = 10 * SECOND",
        "SILENCE_NS = 60 * SECOND",
    ),
    Mutant(
        "acquire-response-timeout-too-long",
        "client/net/session.py",
        "RESPONSE_NS = 5 *",
        "RESPONSE_NS = 40 *",
    ),
    Mutant(
        "superseded-leader-timeout-too-long",
        "client/net/session.py",
        "SUPERSEDED_NS = 2 *",
        "SUPERSEDED_NS = 30 *",
    ),
    Mutant(
        "cancel-timeout-too-long",
        "client/net/session.py",
        "CANCEL_NS = 3 * SECOND",
        "CANCEL_NS = 30 * SECOND",
    ),
    Mutant(
        "release-attempt-timeout-too-long",
        "client/net/session.py",
        "ATTEMPT_NS = 3 * SECOND // 2",
        "ATTEMPT_NS = 6 * SECOND",
    ),
    Mutant(
        "handshake-timeout-too-long", "client/net/session.py", "STEP_NS = 3 * SECOND", "STEP_NS = 20 * SECOND"
    ),
    Mutant(
        "impossible-queue-time-accepted",
        "client/net/session.py",
        "            waited_ms * MS * 1000 > (now - request.sent_ns) * 1003 + 2000 * MS\n",
        "            False\n",
    ),
    Mutant(
        "abandoned-grant-not-released",
        "client/net/session.py",
        "self._dispatcher.release_unwanted(request)",
        "pass",
    ),
    Mutant(
        "unmatched-response-ignored",
        "client/net/session.py",
        "    def _uncorrelated(self, opcode: int, key: bytes) -> None:\n",
        "    def _uncorrelated(self, opcode: int, key: bytes) -> None:\n        return\n",
    ),
    Mutant(
        "wait-rounded-down",
        "client/net/session.py",
        "wait = -((now - wait) // SECOND)",
        "wait = (wait - now) // SECOND",
    ),
    Mutant(
        "legacy-session-kept-after-cancel",
        "client/net/session.py",
        'self.close("closed", "a request was cancelled")',
        "pass",
    ),
    Mutant(
        "unanswered-acquire-not-cancelled",
        "client/net/dispatcher.py",
        "self._queue_cancel(request, send=True)\n                request.settle",
        "request.settle",
    ),
    Mutant(
        "any-hint-followed-without-tls",
        "client/net/pool.py",
        "if not (local or verified(self._settings.tls)):",
        "if False:",
    ),
    Mutant("too-many-hinted-addresses", "client/net/pool.py", "HINTED_MAX = 8", "HINTED_MAX = 80"),
    Mutant(
        "try-acquire-redirected-without-limit", "client/acquire.py", " and (wait_ns or not redirects)", ""
    ),
    Mutant("later-lease-bound-used", "client/acquire.py", "min(by_request,", "max(by_request,"),
    Mutant(
        "queue-time-counted-twice",
        "client/acquire.py",
        "waited_ms * MS) * 998 // 1000",
        "waited_ms * MS * 2) * 998 // 1000",
    ),
    Mutant(
        "insufficient-lease-not-released",
        "client/acquire.py",
        "    dispatcher.release_unwanted(request)\n    key =",
        "    key =",
    ),
    Mutant("redirected-request-sent-to-any-node", "client/acquire.py", "request.leader_only = True", "pass"),
    Mutant("no-pause-between-redirects", "client/acquire.py", "RETRY_MIN_NS = 10 * MS", "RETRY_MIN_NS = 0"),
    Mutant(
        "extension-counted-from-latest-attempt",
        "client/net/in_flight.py",
        "attempts[0][1]",
        "attempts[-1][1]",
    ),
    Mutant(
        "late-extension-revives-ticket",
        "client/lease.py",
        "if outcome == NOT_HELD or self.is_lost():",
        "if outcome == NOT_HELD:",
    ),
    Mutant(
        "not-held-release-does-not-set-lost",
        "client/lease.py",
        "self._lost = True\n                # After a retry",
        "# After a retry",
    ),
    Mutant("future-domain-accepted", "client/domain.py", "AHEAD_MAX_S = 60 *", "AHEAD_MAX_S = 600 *"),
    Mutant(
        "duplicate-first-token-accepted",
        "client/domain.py",
        "elif first_token == self._first_token:",
        "elif False:",
    ),
    Mutant(
        "standalone-preferred",
        "client/domain.py",
        "(not banner.standalone, first_token) < (not self._standalone, self._first_token)",
        "first_token < self._first_token",
    ),
    Mutant("retry-deadline-too-long", "client/net/retries.py", "RETRY_NS = 5 *", "RETRY_NS = 50 *"),
    Mutant(
        "release-sent-to-another-domain",
        "client/net/retries.py",
        "self._domains.is_over(request.domain)",
        "False",
    ),
    Mutant("no-back-off", "client/net/connection.py", "BACKOFF_MAX_S = 3.2", "BACKOFF_MAX_S = 0.1"),
    Mutant(
        "lease-rounded-down",
        "client/arguments.py",
        "    return -(-amount_ns // SECOND)",
        "    return amount_ns // SECOND or 1",
    ),
    Mutant(
        "budget-above-lease-accepted",
        "client/arguments.py",
        "    if amount > lease_s * SECOND:",
        "    if amount > 250 * SECOND:",
    ),
    Mutant("short-nonce-accepted", "protocol/handshake.py", "NONCE_CHARS_MIN = 16", "NONCE_CHARS_MIN = 8"),
    Mutant(
        "dropped-ticket-not-released",
        "client/ticket.py",
        "if lease is None or lease.release_started or lease.detached or sys.is_finalizing():",
        "if True:",
    ),
    Mutant("close-does-not-drain", "client/net/dispatcher.py", "\nDRAIN_S = 5.0", "\nDRAIN_S = 0.0"),
    Mutant(
        "dropped-broker-not-closed",
        "client/broker.py",
        "runtime.close_soon()\n            if connected",
        "if connected",
    ),
    Mutant("no-first-connection-wait", "client/net/pool.py", "STARTUP_S = 3.0", "STARTUP_S = 0.0"),
    Mutant("no-redial", "client/net/pool.py", "self._redialer.search(self.leader)", "pass"),
    Mutant("repeat-loses-its-position", "client/acquire.py", "request.first_ns = claim.first_ns", "pass"),
    Mutant(
        "repeat-before-cancel-is-confirmed",
        "client/lock.py",
        "await self._confirm(dispatcher, claim.cancel)",
        "pass",
    ),
    Mutant("owner-ids-not-random", "client/net/session.py", "next(owners)[0]", "(id(item) & 0xffffff)"),
)


def failing_scenarios(mutant, root):
    """Run the scenarios in the copy at `root` with the mutant applied, and then restore the copy."""
    path = root / "ticketing" / mutant.file
    original = path.read_text()
    path.write_text(mutant.mutated_source())
    try:
        result = subprocess.run(
            [sys.executable, "-m", "pytest", "-q", "--tb=no", "tests/conformance", "-k", SCRIPTED],
            cwd=root,
            env=os.environ | {"PYTHONPATH": str(root)},
            capture_output=True,
            text=True,
            check=False,
        )
    finally:
        path.write_text(original)
    return re.findall(r"FAILED .*\[(.*)-python\]", result.stdout)


def main():
    """Run the named mutants, or all of them. Return 1 if any survives. `--check` only applies them."""
    by_name = {mutant.name: mutant for mutant in MUTANTS}
    assert len(by_name) == len(MUTANTS), "two mutants have the same name"
    if sys.argv[1:] == ["--check"]:
        for mutant in MUTANTS:
            compile(mutant.mutated_source(), mutant.file, "exec")
        return 0
    if unknown := set(sys.argv[1:]) - set(by_name):
        sys.exit(f"unknown mutants: {', '.join(sorted(unknown))}; choose from {', '.join(by_name)}")
    survivors = 0
    with TemporaryDirectory(prefix="mutants-") as folder:
        root = Path(folder)
        for part in ("ticketing", "tests", "saro_ticketing", "docs"):
            shutil.copytree(PROJECT / part, root / part, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(PROJECT / "pyproject.toml", root)
        for name in sys.argv[1:] or by_name:
            failed = failing_scenarios(by_name[name], root)
            survivors += not failed
            print(f"{name}: {', '.join(failed) or 'SURVIVED'}", flush=True)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
