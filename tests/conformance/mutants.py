"""Deliberate bugs in the Python client, each of which the conformance scenarios must catch.

`python -m tests.conformance.mutants [NAME...]` applies each to its own copy of the tree.
"""

import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.conformance.scenarios import SCENARIOS

PROJECT = Path(__file__).parents[2]
WORKERS = 8
"""A failing scenario mostly waits for a timeout."""


class Mutant(NamedTuple):
    name: str
    scenario: str
    """The scenario that must fail."""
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
        "a_session_silent_for_ten_seconds_is_lost",
        "client/net/health.py",
        "SILENCE_NS = 10 * SECOND",
        "SILENCE_NS = 60 * SECOND",
    ),
    Mutant(
        "acquire-response-timeout-too-long",
        "a_try_acquire_unanswered_for_five_seconds_is_indeterminate",
        "client/net/timeouts.py",
        "RESPONSE_NS = 5 *",
        "RESPONSE_NS = 40 *",
    ),
    Mutant(
        "each-step-has-its-own-time",
        "a_try_that_is_sent_back_late_ends_within_the_bound",
        "client/net/timeouts.py",
        "LATE_NS = 5 *",
        "LATE_NS = 40 *",
    ),
    Mutant(
        "superseded-leader-timeout-too-long",
        "an_acquire_unanswered_two_seconds_after_another_leader_is_indeterminate",
        "client/net/timeouts.py",
        "SUPERSEDED_NS = 2 *",
        "SUPERSEDED_NS = 30 *",
    ),
    Mutant(
        "cancel-timeout-too-long",
        "a_cancel_unanswered_for_three_seconds_closes_its_session",
        "client/net/timeouts.py",
        "CANCEL_NS = 3 * SECOND",
        "CANCEL_NS = 30 * SECOND",
    ),
    Mutant(
        "release-attempt-timeout-too-long",
        "an_unanswered_release_fails_after_five_seconds",
        "client/net/timeouts.py",
        "ATTEMPT_NS = 3 * SECOND // 2",
        "ATTEMPT_NS = 6 * SECOND",
    ),
    Mutant(
        "handshake-timeout-too-long",
        "the_banner_times_out_after_three_seconds",
        "client/net/timeouts.py",
        "STEP_NS = 3 * SECOND",
        "STEP_NS = 20 * SECOND",
    ),
    Mutant(
        "impossible-queue-time-accepted",
        "an_impossible_reported_wait_closes_the_session",
        "client/net/acquire_frames.py",
        "        waited_ms * MS * 1000 > (now - request.sent_ns) * 1003 + 2000 * MS\n",
        "        False\n",
    ),
    Mutant(
        "abandoned-grant-not-released",
        "a_grant_that_crosses_the_cancel_is_released_by_its_token",
        "client/net/session.py",
        "self._dispatcher.release_unwanted(request)",
        "pass",
    ),
    Mutant(
        "unmatched-response-ignored",
        "an_unmatched_reply_closes_the_session",
        "client/net/session.py",
        "    def _uncorrelated(self, opcode: int, key: bytes) -> None:\n",
        "    def _uncorrelated(self, opcode: int, key: bytes) -> None:\n        return\n",
    ),
    Mutant(
        "wait-rounded-down",
        "the_wire_carries_the_remaining_wait_rounded_up",
        "client/net/acquire_frames.py",
        "-((now - end_ns) // SECOND)",
        "(end_ns - now) // SECOND",
    ),
    Mutant(
        "unanswered-acquire-not-cancelled",
        "a_lost_acquire_is_never_resent",
        "client/net/dispatcher.py",
        "self._queue_cancel(request, send=True)\n                request.settle",
        "request.settle",
    ),
    Mutant(
        "requests-stay-with-a-silent-leader",
        "open_requests_are_repeated_as_soon_as_another_leader_is_known",
        "client/net/dispatcher.py",
        "self.retries.repeat_at(leader.node)",
        "pass",
    ),
    Mutant(
        "any-hint-followed-without-tls",
        "an_unconfigured_remote_leader_is_not_dialled_without_tls",
        "client/net/pool.py",
        "return local or verified(self._settings.access.tls)",
        "return True",
    ),
    Mutant(
        "too-many-hinted-addresses",
        "at_most_eight_unconfigured_addresses_stay_connected",
        "client/net/pool.py",
        "HINTED_MAX = 8",
        "HINTED_MAX = 80",
    ),
    Mutant(
        "try-acquire-redirected-without-limit",
        "a_try_follows_repeated_not_leading_replies_for_a_second",
        "client/calls/acquire.py",
        " and (request.wait_end_ns or dispatcher.clock() < try_until_ns)",
        "",
    ),
    Mutant(
        "lost-try-repeated-without-its-cancel",
        "a_try_is_not_repeated_without_an_answer_to_its_cancel",
        "client/net/dispatcher.py",
        "return cancel.outcome in (RELEASED, NOT_HELD)",
        "return True",
    ),
    Mutant(
        "crash-taken-for-a-handover",
        "a_try_is_indeterminate_at_once_after_a_crash_or_a_lone_stop",
        "client/net/session.py",
        'return kind in ("M", frames.NO_LEADER) or',
        "return True or",
    ),
    Mutant(
        "handover-without-a-majority",
        "a_try_fails_at_once_if_too_few_nodes_run_to_elect_a_successor",
        "client/net/search.py",
        "2 * len(down) <=",
        "0 <=",
    ),
    Mutant(
        "later-lease-bound-used",
        "expiry_counts_from_the_send_time_plus_the_reported_wait",
        "client/calls/acquire.py",
        "min(by_request,",
        "max(by_request,",
    ),
    Mutant(
        "queue-time-counted-twice",
        "expiry_counts_from_the_send_time_plus_the_reported_wait",
        "client/calls/acquire.py",
        "waited_ms * MS) * RATE_PER_MILLE // 1000",
        "waited_ms * MS * 2) * RATE_PER_MILLE // 1000",
    ),
    Mutant(
        "insufficient-lease-not-released",
        "a_grant_with_less_left_than_the_budget_is_released",
        "client/calls/acquire.py",
        "dispatcher.release_unwanted(request)\n        raise",
        "raise",
    ),
    Mutant(
        "redirected-request-sent-to-any-node",
        "a_retry_after_not_leading_waits_for_a_leader_hint",
        "client/net/requests.py",
        "request.leader_only = True",
        "pass",
    ),
    Mutant(
        "no-pause-between-redirects",
        "repeated_not_leading_replies_back_off",
        "client/calls/acquire.py",
        "RETRY_MIN_NS = 10 * MS",
        "RETRY_MIN_NS = 0",
    ),
    Mutant(
        "extension-counted-from-latest-attempt",
        "pipelined_extensions_count_from_the_earliest",
        "client/net/in_flight.py",
        "attempts[0][1]",
        "attempts[-1][1]",
    ),
    Mutant(
        "late-extension-revives-ticket",
        "a_late_extension_reply_does_not_revive_a_ticket",
        "client/grants/lease.py",
        "if outcome == NOT_HELD or self.is_lost():",
        "if outcome == NOT_HELD:",
    ),
    Mutant(
        "not-held-release-does-not-set-lost",
        "not_held_for_a_release_marks_the_ticket_lost",
        "client/grants/lease.py",
        "self._lost = True\n                # After a retry",
        "# After a retry",
    ),
    Mutant(
        "future-domain-accepted",
        "a_domain_dated_far_ahead_is_refused",
        "client/net/domain.py",
        "+ AHEAD_MAX_S:",
        "+ 10 * AHEAD_MAX_S:",
    ),
    Mutant(
        "duplicate-first-token-accepted",
        "another_domain_with_the_same_first_token_is_refused",
        "client/net/domain.py",
        "elif first_token == self._first_token:",
        "elif False:",
    ),
    Mutant(
        "standalone-preferred",
        "a_cluster_is_preferred_to_a_standalone_node",
        "client/net/domain.py",
        "(not banner.standalone, first_token) < (not self._standalone, self._first_token)",
        "first_token < self._first_token",
    ),
    Mutant(
        "retry-deadline-too-long",
        "an_unanswered_release_fails_after_five_seconds",
        "client/net/retries.py",
        "RETRY_NS = 5 *",
        "RETRY_NS = 50 *",
    ),
    Mutant(
        "release-sent-to-another-domain",
        "a_newer_domain_that_serves_is_followed_and_tickets_are_lost",
        "client/net/retries.py",
        "self._domains.is_over(request.domain)",
        "False",
    ),
    Mutant(
        "no-back-off",
        "reconnects_back_off_after_failures_and_short_sessions",
        "client/net/connection.py",
        "BACKOFF_MAX_S = 3.2",
        "BACKOFF_MAX_S = 0.1",
    ),
    Mutant(
        "lease-rounded-down",
        "waits_and_leases_are_rounded_up",
        "client/options/arguments.py",
        "    return -(-amount_ns // SECOND)",
        "    return amount_ns // SECOND or 1",
    ),
    Mutant(
        "budget-above-lease-accepted",
        "a_budget_above_the_rounded_lease_is_refused",
        "client/options/arguments.py",
        "    if amount > lease_s * SECOND:",
        "    if amount > 250 * SECOND:",
    ),
    Mutant(
        "short-nonce-accepted",
        "a_nonce_of_fewer_than_sixteen_characters_is_refused",
        "protocol/handshake.py",
        "NONCE_CHARS_MIN = 16",
        "NONCE_CHARS_MIN = 8",
    ),
    Mutant(
        "dropped-ticket-not-released",
        "a_ticket_that_is_dropped_is_released_by_its_token",
        "client/ticket.py",
        "if sys.is_finalizing():",
        "if True:",
    ),
    Mutant(
        "close-does-not-drain",
        "closing_waits_for_pending_releases",
        "client/net/dispatcher.py",
        "\nDRAIN_S = 5.0",
        "\nDRAIN_S = 0.0",
    ),
    Mutant(
        "dropped-broker-not-closed",
        "pending_releases_are_written_however_the_broker_stops",
        "client/broker.py",
        "shutdown.close_soon(runtime)\n            if connected",
        "if connected",
    ),
    Mutant(
        "no-first-connection-wait",
        "the_wait_for_the_first_connection_is_bounded",
        "client/net/search.py",
        "SEARCH_NS = 3 * SECOND",
        "SEARCH_NS = 0",
    ),
    Mutant(
        "no-redial",
        "redialling_slows_down_if_the_leader_stays_out_of_reach",
        "client/net/pool.py",
        "self._redialer.search(None if self._leader_has_restarted() else self.leader)",
        "pass",
    ),
    Mutant(
        "redials-never-back-off",
        "a_broker_behind_a_balancer_backs_off_in_an_outage",
        "client/net/redial.py",
        "itertools.repeat(BACKOFF_MAX_S)",
        "itertools.repeat(SLOW_PAUSE_S)",
    ),
    Mutant(
        "old-node-accepted",
        "an_old_node_is_refused_with_the_next_step",
        "protocol/handshake.py",
        "and self.weights",
        "",
    ),
    Mutant(
        "file-of-another-cluster-followed",
        "a_broker_stays_with_its_cluster_when_its_file_names_another",
        "client/options/identity.py",
        "not (in_place or self.matches(changed))",
        "False",
    ),
    Mutant(
        "announced-address-unknown",
        "a_file_may_name_only_a_node_that_the_cluster_announced",
        "client/options/identity.py",
        "self.matches(changed)",
        "ClusterIdentity(previous.addresses).matches(changed)",
    ),
    Mutant(
        "node-of-another-cluster-used",
        "a_broker_stays_with_the_first_cluster_id_that_it_meets",
        "client/options/identity.py",
        'if not own or cluster_id in ("", own)',
        "if True",
    ),
    Mutant(
        "members-never-dialled",
        "a_broker_outlives_all_of_its_configured_addresses",
        "client/net/pool.py",
        "if each not in reached",
        "if False",
    ),
    Mutant(
        "repeat-loses-its-position",
        "a_long_wait_is_sent_in_parts_that_keep_their_position",
        "client/calls/acquire.py",
        "request.claim.first_ns = request.first_ns",
        "pass",
    ),
    Mutant(
        "repeat-before-cancel-is-confirmed",
        "a_lost_lock_is_repeated_only_after_its_cancel_is_confirmed",
        "client/calls/lock_call.py",
        "await self._confirm(dispatcher, claim.cancel)",
        "pass",
    ),
    Mutant(
        "holds-not-sent",
        "a_nested_lock_names_what_its_caller_holds",
        "client/calls/lock_call.py",
        "oldest_tokens(self._holdings, runtime)",
        "()",
    ),
    Mutant(
        "watch-stays-with-a-silent-leader",
        "a_watch_follows_the_leader",
        "client/net/dispatcher.py",
        "if elsewhere or dead or session.retired_ns:",
        "if dead or session.retired_ns:",
    ),
    Mutant(
        "adopted-without-a-confirmed-extension",
        "adopting_a_grant_that_has_ended_is_lease_lost",
        "client/calls/inspection.py",
        "if await dispatcher.retries.extend(request):",
        "if await dispatcher.retries.extend(request) or True:",
    ),
    Mutant(
        "owner-ids-not-random",
        "owners_are_unique_and_random_with_the_top_bit_set",
        "client/net/outbox.py",
        "next(owners)[0]",
        "(id(item) & 0xffffff)",
    ),
    Mutant(
        "denied-release-counts-as-not-held",
        "a_denied_release_or_extension_leaves_the_ticket_held",
        "client/grants/lease.py",
        "outcome not in UNCONFIRMED",
        "outcome != UNANSWERED",
    ),
    Mutant(
        "repeat-after-denied-cancel",
        "a_lost_lock_whose_cancel_is_denied_is_not_repeated",
        "client/calls/lock_call.py",
        "cancel.outcome == DENIED",
        "False",
    ),
    Mutant(
        "removed-token-reported-as-timeout",
        "a_removed_token_fails_every_call_until_it_is_added_again",
        "client/net/retries.py",
        " if self._pool.token_refused:",
        " if False:",
    ),
    Mutant(
        "denied-reply-not-requested",
        "a_clock_sample_precedes_the_first_request",
        "client/net/session.py",
        "self._send_clock_sample()  # also",
        "# also",
    ),
    Mutant(
        "explanations-requested-from-an-old-node",
        "a_session_asks_for_explanations_only_if_the_banner_offers_them",
        "client/net/session.py",
        "if banner.controls:",
        "if True:",
    ),
    Mutant(
        "paused-job-keeps-its-marker",
        "a_pause_between_the_marker_and_the_key_frees_the_marker",
        "client/calls/once_call.py",
        "await self._free_marker(dispatcher, kept)",
        "pass",
    ),
)


def verdict(mutant):
    """Run the mutant's scenario in a mutated copy of the tree. Return its failure, or None if it does not fail."""
    with TemporaryDirectory(prefix="mutants-") as folder:
        root = Path(folder)
        for part in ("ticketing", "tests"):
            shutil.copytree(PROJECT / part, root / part, ignore=shutil.ignore_patterns("*.so"))
        shutil.copy(PROJECT / "pyproject.toml", root)
        (root / "ticketing" / mutant.file).write_text(mutant.mutated_source())
        result = subprocess.run(
            [
                sys.executable,
                "-m",
                "pytest",
                "-q",
                "--tb=no",
                "tests/conformance",
                "-k",
                f"{mutant.scenario}-python",
            ],
            cwd=root,
            env=os.environ | {"PYTHONPATH": str(root), "COLUMNS": "260"},
            capture_output=True,
            text=True,
            check=False,
        )
    failure = re.search(r"FAILED .*-python\] - (.*)", result.stdout)
    assert failure or result.returncode == 0, result.stdout + result.stderr
    return failure and failure[1]


def main():
    """Run the named mutants, or all of them. Return 1 if any survives. `--check` only applies them."""
    by_name = {mutant.name: mutant for mutant in MUTANTS}
    assert len(by_name) == len(MUTANTS), "two mutants have the same name"
    if sys.argv[1:] == ["--check"]:
        for mutant in MUTANTS:
            compile(mutant.mutated_source(), mutant.file, "exec")
            assert mutant.scenario in {each.name for each in SCENARIOS}, mutant
        return 0
    if unknown := set(sys.argv[1:]) - set(by_name):
        sys.exit(f"unknown mutants: {', '.join(sorted(unknown))}; choose from {', '.join(by_name)}")
    survivors, names = 0, sys.argv[1:] or list(by_name)
    with ThreadPoolExecutor(WORKERS) as pool:
        for name, failure in zip(names, pool.map(verdict, map(by_name.get, names)), strict=True):
            survivors += not failure
            print(f"{name}: {failure or 'SURVIVED'}", flush=True)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
