"""Decide which cluster a command acts on. The first of these that exists selects it:

1. `--config` or `--context`
2. `TICKETING_CONFIG`, and then `TICKETING_CONTEXT`
3. a `client.toml`, and then an `admin.toml`, in `.`, `./ticketing-cluster` or the user's configuration directory
4. nodes in `.` or `./ticketing-cluster`
5. in a job, the cluster of the `ticketing run` that started it, and elsewhere the current context

`--addr`, `TICKETING_ADDRS` and `--admin-config` rule out `TICKETING_CONTEXT`, 4 and 5, which may be another cluster. A
command that needs the nodes' files tries 4 before 3. The client library stops after 3 and ignores all contexts, so that
they never redirect a program.

The lock commands use this module, so it imports the readers of contexts and of `node.toml` only when it needs them.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from ticketing.console.errors import (
    ADDRS_VARIABLE,
    CONFIG_VARIABLE,
    CONTEXT_VARIABLE,
    person_reads,
    say,
    warn,
)
from ticketing.console.output import printable
from ticketing.inputs import client_file
from ticketing.inputs.client_file import Access, AdminSettings, ConnectionFlags
from ticketing.inputs.layout import ADMIN_FILE, CLIENT_FILE, CLUSTER_FOLDER, NODE_FILE
from ticketing.inputs.problems import ConfigError, config_error
from ticketing.paths import exists, is_dir, is_file

if TYPE_CHECKING:
    from ticketing.admin.client import AdminAccess
    from ticketing.config.load import LoadedNode

HERE = "the working directory"
USER_FOLDER = "the user's configuration directory"
CURRENT_CONTEXT = "the current context"
JOB_VARIABLE = "TICKETING_JOB_CLUSTER"
"""`ticketing run` sets this for its job: the options, as shell words, that reach the cluster which granted the lock."""


class Found(NamedTuple):
    """Where a cluster's files are, and what selected them."""

    path: Path
    """A directory, or a file in it."""
    source: str
    """A flag, a variable, `HERE`, `USER_FOLDER` or `CURRENT_CONTEXT`."""
    context: str = ""
    """The context that names the path, if one does."""

    @property
    def folder(self) -> Path:
        """The directory that holds the files."""
        names_file = self.path.name in (CLIENT_FILE, ADMIN_FILE, NODE_FILE) or self.source == CONFIG_VARIABLE
        return self.path.parent if is_file(self.path) or (names_file and not is_dir(self.path)) else self.path

    @property
    def is_implicit(self) -> bool:
        """Whether neither the command line nor a nearby file shows which cluster this is."""
        return self.source in (CONFIG_VARIABLE, CONTEXT_VARIABLE, JOB_VARIABLE, CURRENT_CONTEXT)

    def describe(self, name: str = "") -> str:
        """Identify the cluster for people, as in `Cluster: production (context prod)`. `name` is its `cluster.name`."""
        where = f"context {self.context}" if self.context else str(self.folder.absolute())
        if self.source in (CONFIG_VARIABLE, CONTEXT_VARIABLE, JOB_VARIABLE):
            where += f", from {self.source}"
        return printable(f"Cluster: {name} ({where})" if name else f"Cluster: {where}")


def announce(found: Found, name: str) -> None:
    """Name the cluster that a command is about to change. A script is told only if the choice is not in its text."""
    if person_reads() or found.is_implicit:
        say(found.describe(name))


def locate(flags: ConnectionFlags, context: str = "") -> Found | None:
    """Select the cluster to connect to. `context` is the value of `--context`, if `flags.config` came from it."""
    if named := _named(flags, context):
        return named
    folders = [file.parent for file in client_file.search_path(os.environ, Path.cwd())]
    for name in (CLIENT_FILE, ADMIN_FILE):
        for folder, source in zip(folders, (HERE, HERE, USER_FOLDER), strict=False):
            if is_file(folder / name):
                return Found(folder, source)
    if _has_own_target(flags):
        return None
    return _first_with_nodes(_node_folders()) or _default_cluster()


def locate_nodes(config: Path | None) -> Found | None:
    """Select the directory for a command that reads or edits the nodes' files."""
    return (
        _named(ConnectionFlags(None if config is None else str(config)), "")
        or _first_with_nodes(_node_folders())
        or _nodes_elsewhere()
    )


def locate_local_nodes(config: Path | None, context: str = "", *, whole: bool = False) -> Found | None:
    """Like `locate_nodes`, but `TICKETING_CONFIG` outranks the nodes here only if it names another cluster's nodes.

    On a node's host, the variable often names only a client's file, or the directory that the node was copied from.
    `whole` looks for a cluster directory, and returns a relative path for one that is here.
    """
    named = _named(ConnectionFlags(None if config is None else str(config)), context)
    if config is not None:
        return named
    folder = None
    with contextlib.suppress(OSError):  # A file that this user cannot read is not meant for this command.
        folder = named and named.folder
    folders = _node_folders(folder)
    if whole:
        folders = [Path(), Path(CLUSTER_FOLDER)][:: 1 if is_file(Path(CLIENT_FILE)) else -1]
    local = _first_with_nodes(folders)
    if named is None or local is None:
        return local or named or _nodes_elsewhere()
    if folder is None:
        return local
    return named if local.path == folder or _holds_other_cluster(folder, local.path) else local


def client_settings(flags: ConnectionFlags) -> Access:
    """Return the addresses, client token and TLS mode of the selected cluster, or raise `ConfigError`."""
    found = None if _has_addresses(flags) else locate(flags)
    if not _has_addresses(flags) and (found is None or found.source == JOB_VARIABLE):
        flags = _with_job_flags(flags)
    if found is not None and (node := _node_instead(found)):
        from ticketing.config.node_access import access_from_node

        return client_file.override(access_from_node(node)[0], flags, os.environ, Path.cwd())
    try:
        return client_file.find_access(_with_context(flags, found), os.environ, Path.cwd())
    except ConfigError as error:
        if found is None and not _has_addresses(flags):
            error.hint = _context_hint() or error.hint
        raise


def admin_settings(flags: ConnectionFlags) -> AdminSettings:
    """Return the admin addresses and credentials of the selected cluster, or raise `ConfigError`."""
    found = locate(flags) if flags.admin_config is None else None
    if found is not None and (node := _node_instead(found)):
        from ticketing.config.node_access import access_from_node

        return access_from_node(node)[1]
    try:
        return client_file.find_admin(_with_context(flags, found), os.environ, Path.cwd())
    except ConfigError as error:
        if flags == ConnectionFlags() and os.access(NODE_FILE, os.R_OK):
            error.hint = "to use the node.toml in this directory instead, add `--config .`"
        elif found is None and flags.admin_config is None and _has_addresses(flags):
            error.hint = (
                f"{ADDRS_VARIABLE} names only client ports, and turns off the current context;"
                " add --context, --config or --admin-config"
            )
        elif found is None and flags.admin_config is None:
            error.hint = _context_hint() or error.hint
        raise


def _context_hint() -> str:
    """Say how to select one of the user's contexts when nothing selects a cluster. Empty if the user has none."""
    from ticketing.inputs.contexts import contexts_file, read_contexts

    try:
        names = read_contexts(contexts_file(os.environ)).paths
    except (ConfigError, OSError):  # The caller is already reporting an error.
        return ""
    if not names:
        return ""
    hint = f"the contexts are {', '.join(names)}; add --context NAME"
    if _has_addresses(ConnectionFlags()) or _job_flags():  # These turn off the current context.
        return hint
    return f"{hint}, or choose one with `ticketing context use NAME`"


def job_variables(flags: ConnectionFlags, access: Access) -> dict[str, str]:
    """Return the variables that lead a job's own commands to the cluster that `flags` selected and `access` reaches."""
    sources = dict(access.sources)
    options = {"--config": access.file and str(access.file.absolute())}
    if sources["addrs"] in ("--addr", ADDRS_VARIABLE):
        options["--addr"] = ",".join(access.addrs)
    elif access.file is None:
        options["--config"] = sources["addrs"]  # a node.toml
    if sources["tls"] == "--tls":
        options["--tls"] = access.tls
    token_file = (access.flags or flags).token_file
    if token_file and is_file(Path(token_file)):  # A pipe can be read only once.
        options["--token-file"] = os.path.realpath(token_file)
    variables = {JOB_VARIABLE: shlex.join(f"{flag}={value}" for flag, value in options.items() if value)}
    if (flags.config is not None or flags.addrs) and os.environ.get(CONTEXT_VARIABLE):
        variables[CONTEXT_VARIABLE] = ""  # The option has overruled the shell's context, also for the job.
    return variables


def context_path(name: str, *, config: object, uses_addresses: bool) -> Path:
    """Return the path that `--context NAME` stands for. `config` is the value of `--config`."""
    if config is not None:
        raise config_error("--context and --config both select a cluster", hint="leave out one of them")
    if uses_addresses and _has_addresses(ConnectionFlags()):
        raise config_error(
            f"--context and {ADDRS_VARIABLE} both select a cluster", hint=f"unset {ADDRS_VARIABLE}"
        )
    return _context(name, "--context").path


def _named(flags: ConnectionFlags, context: str) -> Found | None:
    if flags.config is not None:
        return Found(Path(flags.config), "--context" if context else "--config", context)
    if path := os.environ.get(CONFIG_VARIABLE):
        return Found(Path(path), CONFIG_VARIABLE)
    if (name := os.environ.get(CONTEXT_VARIABLE, "").strip()) and not _has_own_target(flags):
        return _context(name, CONTEXT_VARIABLE)
    return None


def _has_own_target(flags: ConnectionFlags) -> bool:
    return _has_addresses(flags) or flags.admin_config is not None


def _has_addresses(flags: ConnectionFlags) -> bool:
    return bool(flags.addrs or os.environ.get(ADDRS_VARIABLE, "").strip())


def _default_cluster() -> Found | None:
    if job := _job_flags():
        # With addresses, the file may be another cluster's, so only `client_settings` can follow the job.
        return Found(Path(job["--config"]), JOB_VARIABLE) if "--addr" not in job else None
    from ticketing.inputs.contexts import contexts_file, read_contexts

    name = read_contexts(contexts_file(os.environ)).current
    return _context(name, CURRENT_CONTEXT) if name else None


def _job_flags() -> dict[str, str]:
    """Read `JOB_VARIABLE`. Outside a job, the result is empty."""
    text = os.environ.get(JOB_VARIABLE, "").strip()
    with contextlib.suppress(ValueError):
        options = dict(word.split("=", 1) for word in shlex.split(text))
        if not text or options.keys() & {"--config", "--addr"}:
            return options
    raise config_error(f"{JOB_VARIABLE} is not as `ticketing run` set it", hint=f"unset {JOB_VARIABLE}")


def _with_job_flags(flags: ConnectionFlags) -> ConnectionFlags:
    """Add the options of the outer `run` where this command's own options and variables say nothing."""
    job = _job_flags()
    flags = flags._replace(config=job.get("--config"), addrs=[job["--addr"]] if "--addr" in job else ())
    if flags.token_file is None and not os.environ.get("TICKETING_TOKEN"):
        flags = flags._replace(token_file=job.get("--token-file"))
    if flags.tls is None and not os.environ.get("TICKETING_TLS"):
        flags = flags._replace(tls=job.get("--tls"))
    return flags


def _context(name: str, source: str) -> Found:
    from ticketing.inputs.contexts import contexts_file, read_contexts

    contexts = read_contexts(contexts_file(os.environ))
    if source == CONTEXT_VARIABLE and name not in contexts.paths:
        hint = f"unset {source}, or set it to a name from `ticketing context list`"
        raise config_error(f"{source} is {name!r}, but there is no context of that name", hint=hint)
    if not exists(path := contexts.path(name)):
        hint = f"restore it, or run `ticketing context remove {name}` and add the context with its new path"
        raise config_error(f"the context {name} names {path}, which does not exist", hint=hint)
    return Found(path, source, name)


def _with_context(flags: ConnectionFlags, found: Found | None) -> ConnectionFlags:
    """Pass a context or the job's cluster to `client_file`, which finds the files of the other steps by itself."""
    if found is not None and (found.context or found.source == JOB_VARIABLE):
        return flags._replace(config=str(found.path))
    return flags


def _node_folders(named: Path | None = None) -> list[Path]:
    from ticketing.config.directory.find import search_path

    return search_path(Path.cwd(), named)


def _node_files(folder: Path) -> list[Path]:
    from ticketing.config.directory.find import node_paths

    try:
        return node_paths(folder)
    except PermissionError:
        if folder.name == CLUSTER_FOLDER:  # Searching on could select another cluster.
            raise
        return []


def _first_with_nodes(folders: Iterable[Path]) -> Found | None:
    return next((Found(folder, HERE) for folder in folders if _node_files(folder)), None)


def _nodes_elsewhere() -> Found | None:
    """Return the cluster that the other commands use, unless it is a search result without nodes."""
    try:
        found = locate(ConnectionFlags())
    except (
        PermissionError
    ):  # As after `sudo -u`, with another user's HOME. The caller reports that it has no nodes.
        return None
    if found is None and (hint := _context_hint()):
        raise config_error("no cluster is configured here", hint=hint)
    return found if found and (found.context or _node_files(found.folder)) else None


def _node_instead(found: Found) -> LoadedNode | None:
    """Load a node of the selected directory, if the selection is `node.toml` or has no connection files."""
    path, files = found.path, []
    if path.name == NODE_FILE and is_file(path):
        files = [path]
    elif is_dir(path) and not (exists(path / CLIENT_FILE) or exists(path / ADMIN_FILE)):
        files = _node_files(path)
    if not files:
        return None
    from ticketing.config.load import load_node

    return load_node(files[0].absolute())


def _holds_other_cluster(folder: Path, local: Path) -> bool:
    from ticketing.config.node_access import in_one_cluster

    theirs = _readable_node(folder)
    ours = theirs and _readable_node(local)
    return theirs is not None and (ours is None or not in_one_cluster(ours, theirs))


def _readable_node(folder: Path) -> LoadedNode | None:
    from ticketing.config.load import load_node

    with contextlib.suppress(OSError):
        for file in _node_files(folder):
            with contextlib.suppress(ConfigError):
                return load_node(file)
    return None


def admin_access(flags: ConnectionFlags) -> AdminAccess:
    """Find and read `admin.toml`, and print any warnings about it. Commands use `AdminContext` instead."""
    return load_admin(flags)[0]


def load_admin(flags: ConnectionFlags) -> tuple[AdminAccess, Path]:
    """Return what `admin_access` does, and the path of the file."""
    from ticketing.admin.client import AdminAccess  # `--help` needs neither asyncio nor ssl.

    found = admin_settings(flags)
    for problem in found.warnings:
        warn(str(problem))
    return AdminAccess(found.nodes, found.token, found.tls), found.file.absolute()
