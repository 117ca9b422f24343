"""`ticketing run`: `acquire KEY -- CMD` with defaults and options for scheduled jobs."""

from __future__ import annotations

import math
from argparse import Namespace
from pathlib import Path

from ticketing.cli.arguments import parse_key, seconds, whole_number
from ticketing.cli.context import Context
from ticketing.cli.errors import usage_error
from ticketing.cli.locking.acquire import acquire, parse_job, parse_request
from ticketing.protocol.fields import PERMITS_MAX, SET_KEYS_MAX, note_problem

DURATION_MAX_S = 365 * 86_400
WAIT_S = 5


def execute(options: Namespace, context: Context) -> int:
    """Run the command and return the exit code."""
    given = options.arguments if options.key is None else [options.key, *options.arguments]
    keys = tuple(dict.fromkeys(parse_key(key, None) for key in given or [None]))
    limit = 0 if options.limit is None else whole_number(options.limit, "--limit", 1, PERMITS_MAX)
    hold_s = _duration(options.hold_at_least, "--hold-at-least", 0)
    # A second host that waited for the hold to end would run the job again.
    request = parse_request(options, keys, _duration(options.wait, "--wait", 0 if hold_s else WAIT_S))
    job = parse_job(options, request, context.invocation.command)._replace(
        extend=not options.no_extend,
        max_time_s=_duration(options.max_time, "--max-time", 0) or math.inf,
        hold_s=hold_s,
        pass_token=options.pass_token,
    )
    if len(keys) > SET_KEYS_MAX:
        raise usage_error(f"at most {SET_KEYS_MAX} keys can be locked together, not {len(keys)}")
    if limit and len(keys) > 1:
        raise usage_error("--limit needs exactly one key, the semaphore's name")
    if options.shared and (limit or len(keys) > 1):
        raise usage_error("--shared needs exactly one key, and cannot be combined with --limit")
    if options.allow_other_limits and not limit:
        raise usage_error("--allow-other-limits needs --limit")
    if options.note and (problem := note_problem(options.note)):
        raise usage_error(f"invalid --note: {problem}")
    # The command's arguments may contain secrets, and operators see the name.
    request = request._replace(
        name=options.name or Path(job.command[0]).name,
        note=options.note or "",
        quiet=options.quiet,
        limit=limit,
        shared=options.shared,
        allow_other_limits=options.allow_other_limits,
    )
    return acquire(options, request, job, context)


def _duration(text: str | None, option: str, default: float) -> float:
    return default if text is None else seconds(text, option, 0, DURATION_MAX_S)
