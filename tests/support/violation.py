"""A failed check that has a name. The simulator and the Raft search raise it."""


class Violation(AssertionError):  # noqa: N818 - a finding, not a simulator error
    """An invariant does not hold."""

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule
        """The invariant's name."""


def rule_of(error: BaseException) -> str:
    """Return the name of the check that raised this, or "" for a crash. All bare assertions share one name."""
    if isinstance(error, Violation):
        return error.rule
    return "AssertionError" if isinstance(error, AssertionError) else ""
