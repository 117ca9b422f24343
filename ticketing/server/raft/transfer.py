"""Leadership transfer (thesis 3.10)."""

from ticketing.server.raft.types import Member


class Transfer:
    """One attempt: bring the target up to date, send it TimeoutNow, and give up at the deadline.

    Proposals are refused meanwhile, so the target can catch up. TimeoutNow is repeated every round in case it is
    lost. A duplicate is harmless, because the target is in a later term by then.
    """

    __slots__ = ("deadline_ns", "sent_round", "target")

    def __init__(self, target: Member, deadline_ns: int) -> None:
        self.target = target
        self.deadline_ns = deadline_ns
        self.sent_round = 0

    def timeout_now_due(self, match: int, last_index: int, round_: int) -> bool:
        """Return whether to send TimeoutNow now. This is true at most once per round."""
        if match < last_index or self.sent_round == round_:
            return False
        self.sent_round = round_
        return True
