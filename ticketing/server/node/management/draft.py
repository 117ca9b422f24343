"""Collect grants in the form in which a block of the history stores them."""

from collections.abc import Sequence
from operator import sub
from typing import Any

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.table.record import Ended, LockRecord

Columns = list[Sequence[Any]]
"""One sequence for each field of `Entry`."""


class Draft:
    """The columns of some grants with one span and one outcome. The fields mean what those of `Entry` do.

    A step is a value minus the previous one. Most steps are small integers, which Python shares, so a grant allocates
    next to nothing here.
    """

    def __init__(self, outcome: int) -> None:
        self.outcome = outcome
        self.keys: list[bytes] = []
        self._shared_keys: dict[bytes, bytes] = {}
        """A key that recurs is kept once, so the memory of its other copies is reused while it is cached."""
        self.labels: list[str] = []
        self.leases: list[int] = []
        self.details: list[object] = []
        self.waits: list[int] = []
        self.limits: list[int] = []
        self.token_steps: list[int] = []
        self.start_steps: list[int] = []
        self.end_steps: list[int] = []
        self.next_steps: list[int] = []
        # The bounds for the block's `Summary`.
        self.last_token = self.next_token = self.granted_ms = self.first_ms = self.last_ms = 0
        self._previous = 0, 0, 0, 0

    def add(self, ends: list[Ended]) -> None:
        """Add at least one grant, each until its `wall_ms`. The loop seldom calls, to be fast in both builds."""
        keys, labels, leases, waits = self.keys, self.labels, self.leases, self.waits
        token_steps, start_steps, end_steps = self.token_steps, self.start_steps, self.end_steps
        next_steps, last_token, shared_keys = self.next_steps, self.last_token, self._shared_keys
        token, start_ms, end_ms, next_token = self._previous
        if not keys:
            self.granted_ms = ends[0].held.granted_wall_ms
            self.first_ms = max(self.granted_ms, ends[0].wall_ms)
        self.details += [None] * len(ends)
        zeros = [0] * len(ends)
        for usually_zero in (self.limits, start_steps, end_steps, next_steps):
            usually_zero.extend(zeros)
        for end in ends:
            held, at = end.held, len(keys)
            if held.plain:
                keys.append(shared_keys.setdefault(held.key, held.key))
            else:
                self.details[at], self.limits[at] = details_of(held), permit_limit(held.limit)
                keys.append(b" ".join(held.keys))
            labels.append(held.label)
            leases.append(held.lease)
            waits.append(held.waited_ms)
            token_steps.append(held.token - token)
            token = held.token
            if token > last_token:
                last_token = token
            # Neighbours usually came in one log entry, so they share the next three values.
            if held.granted_wall_ms != start_ms:
                start_steps[at] = held.granted_wall_ms - start_ms
                start_ms = held.granted_wall_ms
                if start_ms < self.granted_ms:
                    self.granted_ms = start_ms
            until_ms = end.wall_ms if end.wall_ms > start_ms else start_ms  # noqa: FURB136
            if until_ms != end_ms:
                end_steps[at] = until_ms - end_ms
                end_ms = until_ms
                if end_ms < self.first_ms:
                    self.first_ms = end_ms
                if end_ms > self.last_ms:
                    self.last_ms = end_ms
            if end.next_token != next_token:
                next_steps[at] = end.next_token - next_token
                next_token = end.next_token
                if next_token > self.next_token:
                    self.next_token = next_token
        self._previous, self.last_token = (token, start_ms, end_ms, next_token), last_token

    def single_keys(self) -> list[bytes]:
        """Return the keys, with each key of a key set by itself."""
        return b" ".join(self.keys).split(b" ") if any(self.details) else self.keys

    def distinct_keys(self) -> list[bytes]:
        """Return each of the `single_keys` once."""
        if self._shared_keys and not any(self.details):
            return list(self._shared_keys)
        return list(dict.fromkeys(self.single_keys()))


def draft_of(columns: Columns) -> Draft:
    """Return a finished draft of some stored grants with one span and one outcome."""
    tokens, keys, labels, leases, starts, ends, outcomes, next_tokens, details, waits, limits = map(
        list, columns
    )
    draft = Draft(outcomes[0])
    draft.keys, draft.labels, draft.leases = keys, labels, leases
    draft.details, draft.waits, draft.limits = details, waits, limits
    draft.token_steps, draft.start_steps = _steps(tokens), _steps(starts)
    draft.end_steps, draft.next_steps = _steps(ends), _steps(next_tokens)
    draft.last_token, draft.next_token, draft.granted_ms = max(tokens), max(next_tokens), min(starts)
    draft.first_ms, draft.last_ms = min(ends), max(ends)
    return draft


def _steps(values: list[int]) -> list[int]:
    return list(map(sub, values, [0, *values], strict=False))


def permit_limit(limit: int) -> int:
    """Return the `Entry.limit` of a record's or a call's limit."""
    return 0 if limit == SHARED else limit


def details_of(held: LockRecord, who: str = "", why: str = "") -> tuple[object, ...]:
    """Return the `Entry.details` of a grant that is not plain, or that someone else ended."""
    set_size = None if held.plain or held.limit else len(held.keys)
    if mask := held.mask:
        return (held.slot, False, None, who, why, mask.to_bytes((mask.bit_length() + 7) // 8))
    return (held.slot if held.limit else None, held.shared, set_size, who, why)
