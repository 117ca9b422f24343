"""The time limits of a session. See design/specification.md#connections."""

from ticketing.common.units import MS, SECOND

STEP_NS = 3 * SECOND
"""Timeout for each of TCP connect, TLS, banner and first line."""
RESPONSE_NS = 5 * SECOND
"""Timeout for the response to an acquire, counted from the end of its wait."""
LATE_NS = 5 * SECOND + 500 * MS
"""Timeout for all steps of a call together, counted from the end of its wait. The guarantees promise 6 s."""
FIRST_RESPONSE_NS = 2 * SECOND
"""`LATE_NS` leaves at least this long for the response to a call's first request."""
SUPERSEDED_NS = 2 * SECOND
"""Timeout for the response to an acquire once another node is reported as the leader."""
ATTEMPT_NS = 3 * SECOND // 2
"""Timeout for one attempt of a retryable request."""
ATTEMPT_MIN_NS = 250 * MS
"""An attempt to extend gets a third of the remaining lease, but at least this."""
RECHECK_NS = 500 * MS
"""How often a session that is in doubt or was replaced is looked at again."""
POSTPONED_NS = 100 * MS
"""How soon an interrupted write, or work that a focused loop has put off, is tried again."""
CANCEL_NS = 3 * SECOND
"""Close the session if it does not answer the cancel of its own acquire in this time."""
