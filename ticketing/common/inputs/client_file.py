"""Find connection settings. Flags override the environment, which overrides `client.toml`.

`--config` or `TICKETING_CONFIG` names the file or its directory. Otherwise the search order is `./client.toml`,
`./ticketing-cluster/client.toml` and the user's configuration directory. `admin.toml` is in the same directory.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.addresses import (
    ADMIN_OFFSET,
    CLIENT_PORT,
    is_loopback,
    parse_address,
    parse_destination,
    split_list,
)
from ticketing.common.inputs.client_models import AdminFile, AdminNodeEntry, ClientFile, PushTable
from ticketing.common.inputs.files import NO_SECRET, only_secret, read_secret_file
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE, CLUSTER_FOLDER
from ticketing.common.inputs.problems import ConfigError, Problem
from ticketing.common.inputs.reader import TomlFile, read_toml
from ticketing.common.inputs.values import cluster_id_problem, parse_token, trim
from ticketing.common.paths import exists, is_dir, is_file
lazy from ticketing.common.advice.programs import Login

TLS_WORDS = ("off", "system-roots", "insecure-skip-verify")
"""Any other `tls` value is the path of a CA file."""


class ConnectionFlags(NamedTuple):
    """The connection flags of a command. None means that the flag was not given."""

    config: str | None = None
    admin_config: str | None = None
    addrs: Sequence[str] = ()
    token_file: str | None = None
    tls: str | None = None


class Access(NamedTuple):
    """Connection settings for a cluster's client ports."""

    addrs: tuple[str, ...]
    token: str
    """Exactly as configured; see `parse_token`."""
    tls: str
    file: Path | None
    """The `client.toml` that was read. Flags and variables that give every setting leave none to read."""
    warnings: tuple[Problem, ...] = ()
    sources: tuple[tuple[str, str], ...] = ()
    """The source of `addrs`, `token` and `tls`: a flag, a variable, a file or `default`."""
    flags: ConnectionFlags | None = None
    """The flags that these settings were found with, so that they can be read again."""
    node_file: Path | None = None
    """The `node.toml` that was read instead of a `client.toml`."""
    cluster_id: str = ""
    """The ID in the file that supplied `addrs`, or an empty string."""

    @property
    def token_from(self) -> str:
        """The flag, variable or file that supplied the client token, or an empty string without a token."""
        return dict(self.sources).get("token", str(self.file)) if self.token else ""

    @property
    def tls_from(self) -> str:
        """The flag, variable or file that supplied the TLS setting."""
        return dict(self.sources).get("tls", str(self.file))


class AdminSettings(NamedTuple):
    """Connection settings for a cluster's admin API."""

    nodes: tuple[tuple[str, str], ...]
    """Node names and admin addresses, in configured order."""
    token: str
    tls: str
    file: Path
    warnings: tuple[Problem, ...] = ()
    entries: tuple[AdminNodeEntry, ...] = ()
    push: PushTable = PushTable()
    cluster_id: str = ""

    @property
    def logins(self) -> dict[str, str]:
        """What runs a command as root on each host."""
        logins = {entry.name: root_login(entry.ssh, self.push) for entry in self.entries if entry.ssh}
        return {name: login for name, login in logins.items() if login}


def root_login(destination: str, push: PushTable) -> str:
    """Return what runs a command as root over SSH, or "". The owner of the files can push them, but is not root."""
    if not push.sudo and destination.removeprefix("ssh://").startswith(f"{push.owner}@"):
        return ""
    return Login(destination, push.ssh_options, push.sudo).as_root().line()


def find_access(flags: ConnectionFlags, environment: Mapping[str, str], here: Path) -> Access:
    """Resolve addresses, client token and TLS, with paths relative to `here`, or raise `ConfigError`."""
    refuse_empty_path("--config", flags.config)
    problems: list[Problem] = []
    addrs_from, addrs = _addresses(flags, environment, problems)
    token_from, token = _token(flags, environment, here, problems)
    tls_from, tls = _tls(flags, environment, here, problems)
    needed = not addrs or token is None or tls is None
    file = _client_file(flags, environment, here, has_addresses=bool(addrs)) if needed else None
    if file is not None and not exists(file):
        message = "no such file"
        if file.name == CLIENT_FILE and exists(file.with_name(ADMIN_FILE)):
            message += "; this directory has only admin access, so pass one with a client.toml"
        problems.append(Problem(file, _named_by(flags, environment), message))
    if problems:
        raise ConfigError(problems)
    if file is None and not addrs:
        raise ConfigError([Problem(None, "", _nothing_found(environment, here))], hint=_CLIENT_HINT)
    written = Access((), "", "off", None)
    rest = "default"
    if file is not None:
        written = read_client_file(file)
        rest = str(file)
    sources = (
        ("addrs", addrs_from if addrs else rest),
        ("token", token_from if token is not None else rest),
        ("tls", tls_from if tls is not None else rest),
    )
    return Access(
        addrs or written.addrs,
        written.token if token is None else token,
        written.tls if tls is None else tls,
        file,
        written.warnings,
        sources,
        flags,
        cluster_id="" if addrs else written.cluster_id,
    )


def override(access: Access, flags: ConnectionFlags, environment: Mapping[str, str], here: Path) -> Access:
    """Apply the client token and the TLS mode of the flags and variables to settings from another source."""
    problems: list[Problem] = []
    given = {
        "token": _token(flags, environment, here, problems),
        "tls": _tls(flags, environment, here, problems),
    }
    if problems:
        raise ConfigError(problems)
    values: dict[str, Any] = {key: value for key, (_, value) in given.items() if value is not None}
    sources = tuple((key, given[key][0] if key in values else source) for key, source in access.sources)
    return access._replace(**values, sources=sources)


def read_client_file(path: Path) -> Access:
    """Read `client.toml`, or raise `ConfigError` with all of its errors."""
    file = read_toml(path)
    model = file.read(ClientFile)
    if model is None:
        raise file.error()
    if not split_list(model.addrs):
        file.problem("addrs", f'is empty; list the nodes, for example ["10.0.0.1:{CLIENT_PORT}"]')
    addrs = [
        _address(file, f"addrs[{n}]", text, CLIENT_PORT)
        for n, item in enumerate(model.addrs, start=1)
        for text in split_list(item)
    ]
    token = _file_token(file, model.token, model.token_file)
    tls = _file_tls(file, model.tls)
    cluster_id = checked_cluster_id(file, "cluster_id", model.cluster_id)
    file.raise_if_invalid()
    return Access(tuple(dict.fromkeys(addrs)), token, tls, path, tuple(file.warnings), cluster_id=cluster_id)


def find_admin(flags: ConnectionFlags, environment: Mapping[str, str], here: Path) -> AdminSettings:
    """Read the file named by `--admin-config`, or the `admin.toml` next to `client.toml`."""
    if flags.admin_config is not None:
        refuse_empty_path("--admin-config", flags.admin_config)
        return read_admin_file(_in_folder(Path(flags.admin_config), ADMIN_FILE))
    client = _client_file(flags, environment, here)
    if client is None:
        # The users of a read-only token have only admin.toml.
        beside = (path for path in search_path(environment, here) if is_file(path.with_name(ADMIN_FILE)))
        client = next(beside, None)
    if client is None:
        raise ConfigError([Problem(None, "", _nothing_found(environment, here))], hint=_NO_CLUSTER_HINT)
    path, named_by = client.parent / ADMIN_FILE, _named_by(flags, environment)
    if client != path:
        require_named_path(named_by, client)
    if not exists(path):
        problem = Problem(path, named_by, "no such file; this command needs it to reach the admin API")
        raise ConfigError([problem], hint=_ADMIN_HINT)
    return read_admin_file(path)


def refuse_empty_path(option: str, text: object) -> None:
    """Raise `ConfigError` for an empty path, as from an unset shell variable. It would mean the working directory."""
    if text == "":
        raise ConfigError([Problem(None, option, "the path is empty")], hint=_WRONG_PATH_HINT)


def require_named_path(source: str, path: Path, hint: Prose = "") -> None:
    """Raise `ConfigError` if the path that a flag or a variable names is missing, so that no file beside it is used.

    `DIR/client.toml` stands for `DIR`, even if that has no such file, as for the users of a read-only token.
    """
    if not exists(path) and not (path.name == CLIENT_FILE and is_dir(path.parent)):
        raise ConfigError([Problem(path, source, "no such file or directory")], hint=hint or _WRONG_PATH_HINT)


def same_cluster(ours: str, theirs: str, guess: Callable[[], bool]) -> bool:
    """Decide from two cluster IDs whether their files or nodes belong together.

    `dev`, and a cluster that has not finished its upgrade, have no ID, and a `client.toml` may omit it. If either ID is
    empty, `guess` decides from what else the two sides share.
    """
    return ours == theirs if ours and theirs else guess()


def are_foreign(ours: str, theirs: str) -> bool:
    """Return whether two cluster IDs prove that there are two clusters. A missing ID proves nothing."""
    return not same_cluster(ours, theirs, lambda: True)


def read_admin_file(path: Path) -> AdminSettings:
    """Read `admin.toml`, or raise `ConfigError` with all of its errors."""
    file = read_toml(path)
    model = file.read(AdminFile)
    if model is None:
        raise file.error()
    if not model.nodes:
        file.problem("nodes", "is empty; list each node's name and admin address")
    targets = [(entry.ssh, entry.directory.rstrip("/") or entry.name) for entry in model.nodes]
    for n, entry in enumerate(model.nodes, start=1):
        if not entry.name or entry.name in (other.name for other in model.nodes[: n - 1]):
            file.warning(f"nodes[{n}].name", "is empty or repeated; use the name from node.toml")
        if entry.directory and not entry.directory.rstrip("/").startswith("/"):
            file.problem(f"nodes[{n}].directory", "must be the absolute path of a node directory")
        if entry.ssh.startswith("-") or len(entry.ssh.split()) > 1:
            file.problem(
                f"nodes[{n}].ssh", "must be a destination such as root@host; options go in push.ssh_options"
            )
        elif entry.ssh and targets[n - 1] in targets[: n - 1]:
            file.problem(f"nodes[{n}].ssh", "has the same host and directory as another node")
    nodes = [
        (table.name, _address(file, f"nodes[{n}].admin", table.admin, CLIENT_PORT + ADMIN_OFFSET))
        for n, table in enumerate(model.nodes, start=1)
    ]
    token = _file_token(file, model.token, model.token_file)
    tls = _file_tls(file, "off" if model.tls is None else model.tls)
    cluster_id = checked_cluster_id(file, "cluster_id", model.cluster_id)
    file.raise_if_invalid()
    if model.tls is None and token:
        _require_loopback(file, [address for _, address in nodes])
    return AdminSettings(
        tuple(nodes), parse_token(token), tls, path, tuple(file.warnings), model.nodes, model.push, cluster_id
    )


def _require_loopback(file: TomlFile, addresses: Sequence[str]) -> None:
    """Refuse plain HTTP to another host unless the file chose it, because each request carries the admin token.

    `client.toml` needs no such rule. A client waits for the node's greeting, and sends only a proof of its token.
    """
    if remote := next((each for each in addresses if not is_loopback(parse_address(each).host)), None):
        file.problem(
            "tls",
            f"is missing, so the admin token would travel to {remote} unencrypted; at the top of the file, add"
            ' tls = "ca/ca.pem" with the path of the cluster\'s CA file, or tls = "off" if the nodes have no TLS',
        )
        raise file.error()


def checked_cluster_id(file: TomlFile, key: str, value: str | None) -> str:
    """Return a file's cluster ID, or an empty string if it has none. An invalid one becomes a problem of the file."""
    if value is not None and (problem := cluster_id_problem(value)):
        file.problem(key, problem, "copy the ID from " + cmd.STATUS)
    return value or ""


def user_folder(environment: Mapping[str, str]) -> Path | None:
    """Return the user's configuration directory, if the environment defines one."""
    if base := environment.get("XDG_CONFIG_HOME"):
        return Path(base) / "ticketing"
    home = environment.get("HOME")
    return Path(home) / ".config" / "ticketing" if home else None


def _client_file(
    flags: ConnectionFlags, environment: Mapping[str, str], here: Path, *, has_addresses: bool = False
) -> Path | None:
    named = flags.config if flags.config is not None else environment.get("TICKETING_CONFIG") or None
    if named is not None:
        return _in_folder(here / named, CLIENT_FILE)
    for path in search_path(environment, here):
        try:
            if is_file(path):
                return path
        except PermissionError:
            # A service often keeps the HOME and the working directory of root, which hold nothing meant for it.
            # The search ends either way, because a later file may belong to another cluster.
            if has_addresses and path != here / CLUSTER_FOLDER / CLIENT_FILE:
                return None
            raise
    return None


def _named_by(flags: ConnectionFlags, environment: Mapping[str, str]) -> str:
    """Return the flag or variable that names the file, or an empty string."""
    if flags.config is not None:
        return "--config"
    return "TICKETING_CONFIG" if environment.get("TICKETING_CONFIG") else ""


def search_path(environment: Mapping[str, str], here: Path) -> list[Path]:
    """Return the places for a `client.toml` that nothing names, best first."""
    own = user_folder(environment)
    found = [here / CLIENT_FILE, here / CLUSTER_FOLDER / CLIENT_FILE]
    return [*found, own / CLIENT_FILE] if own is not None else found


def _in_folder(path: Path, name: str) -> Path:
    return path / name if is_dir(path) else path


def _nothing_found(environment: Mapping[str, str], here: Path) -> str:
    looked = ", ".join(str(path) for path in search_path(environment, here))
    return f"no cluster is configured here (looked for {looked})"


_CLIENT_HINT = (
    "pass --config or --addr (or set TICKETING_CONFIG or TICKETING_ADDRS),"
    " or create a cluster with `ticketing init` or `ticketing dev`"
)
_NO_CLUSTER_HINT = (
    "create a cluster with `ticketing init` or `ticketing dev`,"
    " or pass an existing one with --config or --admin-config"
)
_WRONG_PATH_HINT = "check the path; it must name the cluster's directory or its client.toml"
_ADMIN_HINT = "pass the cluster's admin.toml with --admin-config; if it is lost, run " + cmd.CONFIG_REBUILD


def _addresses(
    flags: ConnectionFlags, environment: Mapping[str, str], problems: list[Problem]
) -> tuple[str, tuple[str, ...]]:
    key, given = "--addr", list(flags.addrs)
    if not given and (listed := environment.get("TICKETING_ADDRS", "").strip()):
        key, given = "TICKETING_ADDRS", [listed]
    found = []
    for text in split_list(given) or given:
        try:
            found.append(str(parse_destination(text)))
        except ValueError as error:
            problems.append(Problem(None, key, str(error)))
    return key, tuple(dict.fromkeys(found))


def _token(
    flags: ConnectionFlags, environment: Mapping[str, str], here: Path, problems: list[Problem]
) -> tuple[str, str | None]:
    if flags.token_file is not None:
        path = here / flags.token_file
        text, error = read_secret_file(path)
        if not (token := only_secret(text)):
            problems.append(Problem(path, "--token-file", error or NO_SECRET))
        return "--token-file", token
    return "TICKETING_TOKEN", environment.get("TICKETING_TOKEN") or None


def _tls(
    flags: ConnectionFlags, environment: Mapping[str, str], here: Path, problems: list[Problem]
) -> tuple[str, str | None]:
    key, text = "--tls", flags.tls
    if text is None:
        key, text = "TICKETING_TLS", environment.get("TICKETING_TLS") or None
    if text is None or trim(text) in TLS_WORDS:
        return key, text and trim(text)
    path = here / text
    if not is_file(path):
        problems.append(Problem(None, key, _invalid_tls(text, path)))
    return key, str(path.absolute())


def _address(file: TomlFile, key: str, text: str, default_port: int) -> str:
    try:
        return str(parse_destination(text, default_port=default_port))
    except ValueError as error:
        file.problem(key, str(error))
        return text


def _file_token(file: TomlFile, token: str, token_file: str) -> str:
    if token and token_file:
        file.problem("token_file", "cannot be combined with token; remove one of them")
    if token:
        file.check_mode(file.path)
    return only_secret(file.secret("token_file", token_file) or "") if token_file else token


def _file_tls(file: TomlFile, tls: str) -> str:
    if tls in TLS_WORDS:
        return tls
    path = file.beside(tls)
    if not is_file(path):
        file.problem("tls", _invalid_tls(tls, path))
    return str(path.absolute())


def _invalid_tls(text: str, path: Path) -> str:
    return f"{text!r} is not one of {', '.join(TLS_WORDS)}, and there is no CA file {path}"
