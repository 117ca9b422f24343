"""A domain's parameters. They have their own module because mypyc cannot compile msgspec structs."""

import msgspec


class DomainInfo(msgspec.Struct, frozen=True, array_like=True):
    """The parameters fixed at bootstrap."""

    domain_id: str
    """16 lower-case hex digits."""
    first_token: int
    delta_ns: int
    quarantine_s: int
    """The longest time that the domain waits before it serves: 0 or 250."""
    formed_wall_ms: int

    @property
    def label(self) -> str:
        """The form used in banners and output: `<first token>.<domain id>`."""
        return f"{self.first_token}.{self.domain_id}"
