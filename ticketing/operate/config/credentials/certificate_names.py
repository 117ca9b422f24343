"""The further names in the node certificates, such as a load balancer's. Only the certificates store them."""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from ticketing.common.inputs.problems import config_error
from ticketing.operate.config.topology import parse_host

NAMES_MAX = 100
"""A certificate travels in every TLS handshake, and clients refuse a very large one."""


class NameChange(NamedTuple):
    """The names to add to every node certificate, and those to remove."""

    add: Sequence[str] = ()
    remove: Collection[str] = ()

    def applied_to(self, names: Iterable[str]) -> list[str]:
        """Return a certificate's names after the change."""
        return [name for name in dict.fromkeys((*names, *self.add)) if name not in self.remove]


def parse_names(texts: Sequence[str], option: str) -> tuple[str, ...]:
    """Return DNS names and IP addresses as a certificate spells them, or raise `ConfigError` for `option`."""
    names = []
    for text in texts:
        try:
            name = parse_host(text).rstrip(".")
        except ValueError as error:
            raise config_error(str(error), key=option) from None
        if "%" in name:
            raise config_error(f"{text!r} has a zone, which no certificate can list; omit it", key=option)
        names.append(name)
    if len(set(names)) > NAMES_MAX:
        raise config_error(f"is given {len(names)} times; give at most {NAMES_MAX} names", key=option)
    return tuple(dict.fromkeys(names))
