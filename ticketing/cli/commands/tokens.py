"""The `ticketing token` commands. They name secrets by fingerprint and never print one."""

from __future__ import annotations

import os
import secrets
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from ticketing.cli.arguments import wants_json
from ticketing.cli.completers import choices
from ticketing.cli.confirm import confirm
from ticketing.cli.credentials import tokens
from ticketing.cli.credentials.options import Dir, Finish, NoPause, command_line
from ticketing.cli.credentials.reload import reload_node, report_reloads
from ticketing.cli.credentials.rollout import distribute, require_no_replacement, run_rotation
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error, warn
from ticketing.cli.options import Output, Yes, example, new_app
from ticketing.cli.output import write_json, write_line, write_table
from ticketing.cli.remote.push import ssh_targets
from ticketing.config.credentials.secret_files import (
    KINDS,
    add_secret,
    by_fingerprint,
    partly_added,
    remove_secrets,
    secrets_of,
    user_file,
)
from ticketing.config.directory.cluster import ClusterDirectory, Rotation
from ticketing.config.models import SECRET_CHARS_MIN
from ticketing.inputs.files import read_text
from ticketing.inputs.problems import ConfigError
from ticketing.inputs.values import trim
from ticketing.server.fingerprints import fingerprint

app = new_app(no_args_is_help=True)

Kind = Annotated[
    str,
    typer.Option(
        "--kind",
        metavar="KIND",
        help="client (applications), peer (nodes) or admin (operators).",
        autocompletion=choices(*KINDS),
    ),
]
_FINGERPRINT_HELP = "A prefix of the fingerprint that `token list` shows."


@app.callback(epilog=example("ticketing token rotate"))
def token() -> None:
    """Rotate client, peer and admin tokens."""


@app.command(epilog=example("ticketing token rotate", "Afterwards: ticketing token rotate --finish"))
def rotate(
    kind: Kind = "client",
    finish: Finish = False,
    yes: NoPause = False,
    folder: Dir = None,
    output: Output = "text",
) -> int:
    """Replace a token on all nodes without downtime.

    Adds a new token, pauses while you distribute client.toml or admin.toml, then removes the old token.
    Exits with 9 if a node has not loaded a step. Run it again to resume.
    """
    as_json, cluster = wants_json(output), _open(kind, folder)
    command = ["token", "rotate", *(("--kind", kind) if kind != "client" else ())]
    advance = partial(tokens.advance_rotation, cluster, kind)
    return run_rotation(
        cluster, kind, advance, command_line(command, folder), finish=finish, yes=yes, as_json=as_json
    )


@app.command("list", epilog=example("ticketing token list --dir ticketing-cluster"))
def list_tokens(kind: Kind = "client", folder: Dir = None, output: Output = "text") -> int:
    """List each node's tokens by fingerprint."""
    as_json, cluster = wants_json(output), _open(kind, folder)
    current = tokens.current_secret(cluster, kind)
    rows = [
        (node.name, fingerprint(value), value == current)
        for node in cluster.nodes()
        for value in secrets_of(node, kind)
    ]
    if as_json:
        write_json(
            {
                "kind": kind,
                "tokens": [{"place": node, "fingerprint": name, "used": used} for node, name, used in rows],
            }
        )
    else:
        write_table(
            ("NODE", "TOKEN", "IN USE"), [(node, name, "yes" if used else "") for node, name, used in rows]
        )
    return ExitCode.DONE


@app.command(epilog=example("ticketing token add", "Afterwards: ticketing token remove --old"))
def add(
    kind: Kind = "client",
    source: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Read the token from a file. Default: generate one."),
    ] = None,
    out: Annotated[
        Path | None, typer.Option("--out", metavar="FILE", help="Also write the token to this file.")
    ] = None,
    folder: Dir = None,
    output: Output = "text",
) -> int:
    """Add a token to the nodes' files and reload them.

    If every node accepts the token, client.toml (or admin.toml) switches to it. Remote nodes need
    `config push` and then `token use`.
    """
    as_json, cluster = wants_json(output), _open(kind, folder)
    with cluster.lock():
        require_no_replacement(cluster)
        nodes, file = cluster.nodes(), user_file(cluster.root, kind)
        tokens.current_secret(cluster, kind)  # Validates `file` before anything changes.
        secret = (
            _read_token(source)
            if source
            else partly_added(nodes, kind) or secrets.token_urlsafe(tokens.TOKEN_BYTES)
        )
        name = fingerprint(secret)
        changed = [node.name for node in nodes if secret not in secrets_of(node, kind)]
        changes = add_secret(nodes, kind, secret)
        if out is not None:
            changes[out] = f"{secret}\n".encode()
        if kind == "peer" and changed:
            cluster.operations.rotations.pop(kind, None)  # That rotation's secret is no longer the newest.
        cluster.commit(changes)
        results = [reload_node(node, f"{kind} token {name} added") for node in cluster.nodes()]
        use_command = command_line(["token", "use", name, "--kind", kind], folder)
        switched = None
        try:
            if file and (rejections := tokens.rejections(file, kind, secret)):
                warn(
                    f"{file.name} keeps its token, because not every node accepts the new one: {'; '.join(rejections)}"
                )
                say(f"hint: when they do, run: {use_command}")
            elif file:
                tokens.switch_token(cluster, file, kind, secret)
                switched = str(file)
        except ConfigError as error:
            raise ConfigError(error.problems, f"fix this, then run: {use_command}") from None
        finally:
            if as_json:
                reloads = [result._asdict() for result in results]
                write_json(
                    {
                        "kind": kind,
                        "fingerprint": name,
                        "changed": changed,
                        "nodes": reloads,
                        _file_key(kind): switched,
                    }
                )
            else:
                write_line(
                    f"{kind} token {name} added to the files of {', '.join(changed) or 'no further node'}"
                )
                if switched:
                    write_line(f"every node accepts it, and {switched} now uses it")
    return report_reloads(results)


@app.command(epilog=example("ticketing token use 3fa1c2d4"))
def use(
    name: Annotated[str, typer.Argument(metavar="TOKEN", help=_FINGERPRINT_HELP)],
    kind: Kind = "client",
    folder: Dir = None,
    output: Output = "text",
) -> int:
    """Switch client.toml or admin.toml to a token.

    Exits with 9 if a node does not accept the token.
    """
    as_json, cluster = wants_json(output), _open(kind, folder)
    if kind == "peer":
        raise usage_error("only nodes use peer secrets, so there is no file to switch")
    with cluster.lock():
        secret, file = _find(cluster, kind, name), user_file(cluster.root, kind)
        if file is None:
            raise usage_error(
                f"{cluster.root} has no {kind}.toml", hint="pass the cluster directory with --dir"
            )
        if rejections := tokens.rejections(file, kind, secret):
            hint = "start stopped nodes, and run `ticketing config push` for remote ones"
            raise CommandFailed(
                f"not every node accepts the token: {'; '.join(rejections)}", ExitCode.UNHEALTHY, hint=hint
            )
        tokens.switch_token(cluster, file, kind, secret)
    if as_json:
        write_json({"fingerprint": fingerprint(secret), _file_key(kind): str(file)})
    else:
        write_line(f"{file} now uses {fingerprint(secret)}; give it to everything that has a copy")
    return ExitCode.DONE


@app.command(epilog=example("ticketing token remove --old"))
def remove(
    name: Annotated[
        str | None, typer.Argument(metavar="TOKEN", help=_FINGERPRINT_HELP, show_default=False)
    ] = None,
    old: Annotated[
        bool, typer.Option("--old", help="Remove all but the newest token, which must be in use.")
    ] = False,
    kind: Kind = "client",
    folder: Dir = None,
    yes: Yes = False,
    output: Output = "text",
) -> int:
    """Remove a token from the nodes' files and reload them.

    Open sessions continue. Remote nodes need `config push`. Exits with 9 if the new token is not in use yet,
    and with 10 if there is nothing to remove.
    """
    as_json, cluster = wants_json(output), _open(kind, folder)
    if (name is not None) == old:
        raise usage_error("pass either TOKEN or --old")
    with cluster.lock():
        require_no_replacement(cluster)
        removed = tokens.old_secrets(cluster, kind) if name is None else [_find(cluster, kind, name)]
        names = [fingerprint(secret) for secret in removed]
        changed = [node.name for node in cluster.nodes() if set(removed) & set(secrets_of(node, kind))]
        if changed:
            _remove(cluster, kind, removed, keep_current=old, yes=yes)
        reason = f"{kind} token {', '.join(names)} removed"
        results = [reload_node(node, reason) for node in cluster.nodes()] if changed else []
    if as_json:
        write_json(
            {
                "kind": kind,
                "fingerprints": names,
                "changed": changed,
                "nodes": [result._asdict() for result in results],
            }
        )
    elif changed:
        write_line(f"{reason} from the files of {', '.join(changed)}")
    if not changed:
        raise CommandFailed("there is no old token to remove", ExitCode.NOTHING_HELD)
    return report_reloads(results)


def _remove(
    cluster: ClusterDirectory, kind: str, removed: list[str], *, keep_current: bool, yes: bool
) -> None:
    nodes, current = cluster.nodes(), tokens.current_secret(cluster, kind)
    keep = current if keep_current else None
    if kind == "peer":
        keep = next(
            (secret for secret in by_fingerprint(nodes, kind).values() if secret not in removed), None
        )
    elif current in removed:
        raise CommandFailed(
            f"{kind}.toml uses that token", hint="switch to another with `ticketing token use`"
        )
    remove_secrets(nodes, kind, removed, keep)  # Fails before the operator is asked.
    names = [fingerprint(secret) for secret in removed]
    confirm(f"Nodes will reject new connections that use the {kind} token {', '.join(names)}.", yes=yes)
    rotations = cluster.operations.rotations
    if kind == "peer" and keep:
        tokens.require_peer_secret_loaded(cluster.all_nodes(), keep)
        if ssh_targets(cluster.root):
            distribute(cluster, "Checking the nodes")
            rotations[kind] = Rotation(names[0], fingerprint(keep))
            tokens.switch_peer_secret(cluster, keep)
    if (
        kind in rotations
        and cluster.path == cluster.root
        and {rotations[kind].old, rotations[kind].new} & set(names)
    ):
        del rotations[kind]  # This removal completes or cancels it.
    cluster.commit(remove_secrets(cluster.nodes(), kind, removed, keep))


def _open(kind: str, folder: Path | None) -> ClusterDirectory:
    if kind not in KINDS:
        raise usage_error(f"--kind must be one of {', '.join(KINDS)}, not {kind!r}")
    return ClusterDirectory.find(folder, os.environ)


def _file_key(kind: str) -> str:
    return "admin_config" if kind == "admin" else "client_config"


def _read_token(path: Path) -> str:
    secret = trim(read_text(path))
    if len(secret.split()) != 1 or len(secret) < SECRET_CHARS_MIN:
        raise usage_error(
            f"--from {path}: the token must be one word of at least {SECRET_CHARS_MIN} characters"
        )
    return secret


def _find(cluster: ClusterDirectory, kind: str, prefix: str) -> str:
    known = by_fingerprint(cluster.nodes(), kind)
    matches = [secret for name, secret in known.items() if prefix and name.startswith(prefix.lower())]
    if len(matches) != 1:
        # The argument is not echoed, because people paste the token itself here.
        raise usage_error(
            f"TOKEN must be a prefix of exactly one fingerprint: {', '.join(known) or 'there are none'}"
        )
    return matches[0]
