"""One result of a health check."""

from functools import partial
from typing import Literal

import msgspec

from ticketing.common.advice import Prose, joined

Level = Literal["fault", "warning", "notice", "skipped", "ok"]

CLOCK_CODES = ("clock_wrong", "time_source_failing", "time_source_lost")
# A failed history affects no lock, but rows are being lost, and it is the first sign of a full disk.
_URGENT_NOTICES = (
    "history_failed",
    "reduced_redundancy",
    "certificate_expired",
    "cut_off",
    "not_responding",
    "slow_leader",
    "slow_follower",
    *CLOCK_CODES,
)


class Finding(msgspec.Struct, frozen=True):
    """Something that an operator should know. Faults and warnings fail `status --check`, and notices do not."""

    code: str
    problem: Prose
    level: Level = "fault"
    nodes: tuple[str, ...] = ()
    """The nodes that it is about, if it is not about the whole cluster."""
    remedy: Prose = ""
    subject: str = ""
    """The file, address or node that was checked, if `problem` does not name it."""
    predicate: bool = False
    """Whether `problem` continues a sentence that begins with the subject, as `is down` does."""

    @property
    def message(self) -> Prose:
        """The problem and its remedy."""
        return joined("; ", filter(None, (self.problem, self.remedy)))

    def as_json(self) -> dict[str, str]:
        """Return the keys of JSON output."""
        return {"code": self.code, "message": str(self.message), "level": self.level}

    @property
    def needs_attention(self) -> bool:
        """Whether no view may call the cluster or the finding's nodes healthy. Some notices count too."""
        return self.level in ("fault", "warning") or self.code in _URGENT_NOTICES

    @property
    def warning(self) -> bool:
        """Whether the cluster works normally for now."""
        return self.level != "fault"


def _checked(
    level: Level, code: str, subject: str, problem: Prose, remedy: Prose = "", *, predicate: bool = False
) -> Finding:
    return Finding(code, problem, level, (), remedy, subject, predicate)


# The results of checking one subject. Their code is the topic, such as `ports`.
failed, warned = partial(_checked, "fault"), partial(_checked, "warning")
passed, skipped = partial(_checked, "ok"), partial(_checked, "skipped")
