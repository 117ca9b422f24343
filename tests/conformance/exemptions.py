"""The scenarios that cannot apply to a library, with the reasons. Every library passes all the others."""

from tests.conformance.library import Library

_NOT_WITHOUT_ACQUIRE = {
    "the library has no `acquire`: it sends only `W`, accepts any wait, and moves its waiters to a new leader": (
        "an_acquire_is_a_q_frame",
        "a_wait_above_255_s_is_refused",
        "a_leader_that_is_named_again_keeps_its_requests",
        "waiters_are_indeterminate_after_a_leader_crash",
    ),
}
_NOT_FOR_RUST = {
    "after `V`, the library waits only for the handover, and starts no longer search": (
        "a_try_waits_for_an_open_dial_although_most_addresses_are_stale",
    ),
    "after a freeze in the handshake, every call waits for a keep-alive or a replacement": (
        "a_call_that_waited_through_a_freeze_needs_no_second_handshake",
        "a_wait_for_readiness_does_not_fail_for_lack_of_a_proof",
    ),
}
_NOT_FOR_PYTHON_OR_TYPESCRIPT = {
    "earlier releases of the library were always ready after a freeze in the handshake, and programs may rely on it": (
        "a_wait_for_readiness_fails_if_the_search_finds_no_proof",
    ),
}
_ALL = _NOT_WITHOUT_ACQUIRE | _NOT_FOR_RUST | _NOT_FOR_PYTHON_OR_TYPESCRIPT
EXEMPT = {name for names in _ALL.values() for name in names}


def exemption(library: Library, scenario: str) -> str:
    """Return why the scenario does not apply to the library, or an empty string if it does."""
    table = {} if library.has_acquire else _NOT_WITHOUT_ACQUIRE
    if library.name == "rust":
        table = _NOT_FOR_RUST
    elif library.name.startswith(("python", "typescript")):
        table = table | _NOT_FOR_PYTHON_OR_TYPESCRIPT
    return next((reason for reason, names in table.items() if scenario in names), "")
