"""The mark in `node.toml` that says that an agent on the node's host provides its certificate and key.

It is in `node.toml`, so that the node, its replacement and a rebuilt cluster directory all have it. It also lists the
paths that depend on the host. Below cluster version 3 it is a comment; see `stored_form.py`.
"""

import re
from typing import NamedTuple

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.addresses import parse_address
from ticketing.common.inputs.problems import config_error
from ticketing.operate.config.stored_form import comment_line, table_in, takes_keys
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.settings import NodeSpec
lazy from ticketing.operate.config.edit import edited_text

PAGE = "docs/operations/company-ca.md"
SWITCH_HINT = "if your company's CA issues the certificates, run " + cmd.CERT_USE_EXTERNAL + f" (see {PAGE})"
HOST = "{host}"

_COMMENT = "# Certificates: external"
_LINE = comment_line(rf"[ \t]*{_COMMENT}\b")
_PATTERN_KEYS = ("certificate_pattern", "key_pattern")
_TLS_HEADER = re.compile(r"(?m)^[ \t]*\[tls\].*\n")


class Pair(NamedTuple):
    """The paths of a certificate and its key, as `node.toml` has them. In a pattern, `HOST` stands for the host."""

    certificate: str = f"/etc/ticketing/{HOST}/node.pem"
    key: str = f"/etc/ticketing/{HOST}/node.key"

    @property
    def is_absolute(self) -> bool:
        """Whether neither path depends on the node's directory."""
        return all(path.startswith("/") for path in self)

    def on(self, spec: NodeSpec) -> Pair:
        """Fill in a node's host."""
        return Pair(*(_on(path, spec) for path in self))

    def as_patterns(self, text: str, spec: NodeSpec) -> Pair:
        """Undo `on` for the node whose `node.toml` is `text`. A path that was edited by hand stays as it is."""
        table, in_comment = table_in(text, "tls"), re.findall(r'"([^"]*)"', "".join(_LINE.findall(text)))
        patterns = (*in_comment, *(table.get(key, "") for key in _PATTERN_KEYS))
        known = {_on(each, spec): each for each in patterns}
        return Pair(*(known.get(path, path) for path in self))

    def edits(self) -> dict[str, object]:
        """Return the paths by their keys in `node.toml`."""
        return {"tls.certificate": self.certificate, "tls.key": self.key}


def parse_pair(certificate: str | None, key: str | None) -> Pair | None:
    """Return the patterns of `--cert-file` and `--key-file`, or None without them. Raise `ConfigError` if invalid."""
    if certificate is None and key is None:
        return None
    if certificate is None or key is None:
        raise config_error("--cert-file and --key-file belong together", hint="give both paths")
    for option, path in (("--cert-file", certificate), ("--key-file", key)):
        if not path.isprintable() or not re.fullmatch(r'/[^"{}]*[^"{}/]', path.replace(HOST, "host")):
            hint = f"give a path such as {Pair().certificate}; {HOST} is the only placeholder"
            raise config_error(f"{path!r} is not the absolute path of a file", key=option, hint=hint)
    return Pair(certificate, key)


def is_external(text: str) -> bool:
    """Return whether a `node.toml` has the mark."""
    return _LINE.search(text) is not None or table_in(text, "tls").get("external") is True


def as_external(text: str, patterns: Pair) -> str:
    """Return a `node.toml` with the mark, in the form that its cluster version allows."""
    text = _LINE.sub("", text)
    if takes_keys(text):
        keys = zip(_PATTERN_KEYS, patterns, strict=True)
        values = {f"tls.{key}": path if HOST in path else None for key, path in keys}
        return edited_text(text, {"tls.external": True, **values})
    paths = "".join(f' "{path}"' for path in patterns if HOST in path)
    line = f"{_COMMENT}{paths} (set by `ticketing`; keep this line)"
    newline = "\r\n" if "\r\n" in text else "\n"
    if header := _TLS_HEADER.search(text):
        return text[: header.end()] + line + newline + text[header.end() :]
    return text + newline + line + newline


def mark_for(cluster_version: int) -> str:
    """Name the mark that a `node.toml` of this cluster version has."""
    return "`external = true` under [tls]" if cluster_version >= FINISHED else f'the comment "{_COMMENT}"'


def restore_hint(pair: Pair, spec: NodeSpec) -> Prose:
    """Say how to get the mark back after a tool has written a node's file without it."""
    # The patterns were lost with the mark. Without them, a new host would get the paths of this one.
    host = re.escape(parse_address(spec.client).host)
    whole_host = re.compile(rf"(?<![A-Za-z0-9]){host}(?![A-Za-z0-9])")
    patterns = Pair(*(whole_host.sub(HOST, path) for path in pair))
    command = cmd.CERT_USE_EXTERNAL
    if patterns != pair and pair.is_absolute:
        command = command(cert_file=patterns.certificate, key_file=patterns.key)
    return (
        "if an agent on each host provides the certificates, run "
        + command
        + f", which records that in node.toml (see {PAGE}); otherwise restore the files, or correct"
        " their paths"
    )


def _on(pattern: str, spec: NodeSpec) -> str:
    return pattern.replace(HOST, parse_address(spec.client).host)
