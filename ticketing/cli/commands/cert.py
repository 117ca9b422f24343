"""The `ticketing cert` commands. They import `cryptography` only when they run, which keeps help fast."""

from __future__ import annotations

import datetime
import time
from functools import partial
from typing import Annotated, Any

import typer

from ticketing.admin.details import time_left
from ticketing.advice import cmd
from ticketing.cli.directory_options import DirectoryContext, Finish, NoPause
from ticketing.cli.options import Node, Wide, Yes, example, new_app
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import LoadedNode
from ticketing.console.cells import short_path
from ticketing.console.errors import CommandFailed, ExitCode, usage_error, whole_number
from ticketing.console.page.blocks import WIDE, Column, Page, State, Table, Verdict
from ticketing.console.result import Result, table, warning
from ticketing.console.text import Tone
from ticketing.console.words import counted
from ticketing.operate.confirm import confirm, name_cluster
from ticketing.operate.credentials.rollout import Outcome, Policy, require_no_replacement, roll_out
from ticketing.operate.credentials.rotation import run_rotation
from ticketing.reports.expiry import CHECK_DAYS, warning_ms

app = new_app(no_args_is_help=True)


@app.callback(epilog=example("ticketing cert show"))
def cert() -> None:
    """Show and rotate certificates and the CA."""


@app.command(epilog=example("ticketing cert rotate", "A new CA: ticketing cert rotate --ca"))
def rotate(
    ca: Annotated[bool, typer.Option("--ca", help="Replace the CA too.")] = False,
    finish: Finish = False,
    yes: NoPause = False,
    *,
    context: DirectoryContext,
) -> Result:
    """Replace all node certificates without downtime.

    The old certificates stay valid unless you pass --ca, which pauses while you distribute ca/ca.pem.
    Exits with 9 if a node has not loaded a step. Run it again to resume.
    """
    from ticketing.operate.credentials.certificates import advance_ca_rotation, advance_renewal

    cluster = _open(context)
    kind, advance = ("ca", advance_ca_rotation) if ca else ("certificate", advance_renewal)
    command = cmd.CERT_ROTATE(ca=True, dir=context.folder)
    return run_rotation(
        cluster, kind, partial(advance, cluster), command, finish=finish, yes=yes, as_json=context.json
    )


@app.command(epilog=example("ticketing cert show --check --days 60"))
def show(
    check: Annotated[
        bool, typer.Option("--check", help="Also exit with 9 if one expires within --days.")
    ] = False,
    days: Annotated[
        str | None,
        typer.Option(
            metavar="N",
            help="Warn this many days before expiry. Default: 30, or a quarter of the certificate's life if less.",
        ),
    ] = None,
    wide: Wide = False,
    *,
    context: DirectoryContext,
) -> Result:
    """List certificates with their names and expiry.

    Exits with 9 if peers or clients would reject one.
    """
    from ticketing.config.credentials.certificate_files import describe_certificates

    warning_days = None if days is None else whole_number(days, "--days", 0, 10_000)
    rows = [row for node in _open(context).nodes() for row in describe_certificates(node)]
    cells = [
        (
            row["place"] or "CA",
            _expiry(row),
            str(row["days_left"]),
            ", ".join(row["names"]) or "-",
            row["file"],
        )
        for row in rows
    ]
    failed, notes = False, []
    for row in rows:
        if row["faults"]:
            failed = True
            notes.append(warning(f"{row['file']}: {'; '.join(row['faults'])}"))
        elif _expires_soon(row, warning_days):
            failed |= check
            command = cmd.CERT_ROTATE(ca=not row["place"])
            notes.append(warning(f"{row['file']}: expires in {time_left(_left_ms(row))}; run " + command))
    text = table(("NODE", "EXPIRES", "DAYS", "NAMES", "FILE"), cells)
    code = ExitCode.UNHEALTHY if failed else ExitCode.DONE
    return Result(
        {"certificates": rows}, text, code, notes, page=_page(rows, warning_days, wide=wide), wide=wide
    )


def _left_ms(row: dict[str, Any]) -> float:
    return float(row["ends_ms"]) - time.time() * 1_000


def _expires_soon(row: dict[str, Any], warning_days: int | None) -> bool:
    if warning_days is None:
        return time.time() * 1_000 > warning_ms((row["begins_ms"], row["ends_ms"]), CHECK_DAYS)
    return bool(row["days_left"] < warning_days)


def _page(rows: list[dict[str, Any]], warning_days: int | None, *, wide: bool) -> Page:
    def tone(row: dict[str, Any]) -> Tone:
        return Tone.BAD if row["faults"] else Tone.WARN if _expires_soon(row, warning_days) else Tone.GOOD

    tones, left = set(map(tone, rows)), time_left(min(map(_left_ms, rows)))
    if Tone.BAD in tones:
        yield Verdict(Tone.BAD, "Peers or clients would reject a certificate.")
    else:
        mark = Tone.WARN if Tone.WARN in tones else Tone.GOOD
        yield Verdict(mark, f"Every certificate is valid. The first expires in {left}.")
    yield ""
    columns = (
        Column("NODE", cut_to=16),
        Column("EXPIRES"),
        Column("DAYS", right=True),
        Column("NAMES", cut_to=20, wraps=True),
        Column("FILE", WIDE),
    )
    # Every node has a copy of the CA's certificate. Without their files, the equal rows become one.
    cells = dict.fromkeys(
        (
            State(row["place"] or "CA", tone(row)),
            _expiry(row),
            str(row["days_left"]),
            ", ".join(row["names"]) or "-",
            short_path(row["file"]) if wide else "",
        )
        for row in sorted(rows, key=lambda row: not row["place"])
    )
    yield Table(columns, list(cells))


@app.command(epilog=example("ticketing cert renew --node 2"))
def renew(node: Node = None, *, context: DirectoryContext) -> Result:
    """Write new node certificates and reload the nodes.

    Open connections continue. Remote nodes need `config push`.
    """
    from ticketing.config.credentials.certificate_files import renew_certificates, signing_ca

    name_cluster(cluster := _open(context))
    with cluster.lock():
        nodes = cluster.nodes(node)
        cluster.commit(renew_certificates(nodes, signing_ca(cluster.root)))
        return _reload_renewed(cluster, nodes, {})


@app.command("add-ca", epilog=example("ticketing cert add-ca", "Afterwards: ticketing cert use-ca"))
def add_ca(context: DirectoryContext) -> Result:
    """Trust a new CA (manual rotation, step 1)."""
    from ticketing.config.credentials import ca_files

    name_cluster(cluster := _open(context))
    with cluster.lock():
        require_no_replacement(cluster)
        name, changes = ca_files.add_ca(cluster)
        cluster.commit(changes)
        outcome = roll_out(cluster, f"CA {name} added", Policy.RELOAD_ONLY)
    changed = [str(file) for file in ca_files.trust_files(cluster.root, cluster.nodes()) if file in changes]
    line = f"CA {name} added. Give ca/ca.pem to applications, then run " + cmd.CERT_USE_CA + "."
    return outcome.result({"authority": name, "changed": changed}, [line])


@app.command("use-ca", epilog=example("ticketing cert use-ca", "Afterwards: ticketing cert remove-ca"))
def use_ca(context: DirectoryContext, yes: Yes = False) -> Result:
    """Sign with the new CA (manual rotation, step 2).

    Exits with 9 if a node does not trust the new CA yet.
    """
    from ticketing.config.credentials import ca_files
    from ticketing.operate.credentials.certificates import require_loaded

    name_cluster(cluster := _open(context))
    with cluster.lock():
        require_no_replacement(cluster)
        require_loaded(cluster, "authorities")
        name, changes = ca_files.use_ca(cluster)
        confirm("Applications without the new ca/ca.pem will be unable to connect.", cluster=cluster, yes=yes)
        cluster.commit(changes)
        return _reload_renewed(cluster, cluster.nodes(), {"authority": name})


@app.command("remove-ca", epilog=example("ticketing cert remove-ca"))
def remove_ca(context: DirectoryContext, yes: Yes = False) -> Result:
    """Remove the old CA (manual rotation, step 3).

    Exits with 9 if a node has not loaded its new certificate, and with 10 if there is no old CA.
    """
    from ticketing.config.credentials import ca_files
    from ticketing.operate.credentials.certificates import require_loaded

    name_cluster(cluster := _open(context))
    with cluster.lock():
        require_no_replacement(cluster)
        require_loaded(cluster, "certificate")
        names, changes = ca_files.remove_old_cas(cluster)
        confirm("Nodes will reject certificates signed by the old CA.", cluster=cluster, yes=yes)
        if cluster.path == cluster.root:
            cluster.operations.rotations.pop("ca", None)
        cluster.commit(changes)
        outcome = roll_out(cluster, "old CA removed", Policy.RELOAD_ONLY) if changes else Outcome()
    lines = [f"CA {', '.join(names)} removed from {len(changes)} files"] if changes else []
    result = outcome.result({"authorities": names, "changed": list(map(str, changes))}, lines)
    if not changes:
        return result._replace(failure=CommandFailed("there is no old CA to remove", ExitCode.NOTHING_HELD))
    return result


def _open(context: DirectoryContext) -> ClusterDirectory:
    cluster = context.cluster
    for node in cluster.nodes():
        if node.settings.tls is None:
            raise usage_error(
                f"{node.name} does not use TLS", hint="`ticketing init --tls` creates certificates"
            )
    return cluster


def _reload_renewed(cluster: ClusterDirectory, nodes: list[LoadedNode], extra: dict[str, str]) -> Result:
    from ticketing.config.credentials.certificate_files import describe_certificates

    outcome = roll_out(cluster, "certificate renewed", Policy.RELOAD_ONLY, nodes=nodes)
    rows = [
        describe_certificates(node)[0] | {"reload": result.outcome}
        for node, result in zip(nodes, outcome.reloads, strict=True)
    ]
    lines = [f"{row['place']}: renewed until {_expiry(row)}" for row in rows]
    return Result(
        {**extra, "renewed": rows},
        lines,
        outcome.code,
        outcome.notes,
        page=outcome.page([f"renewed {counted(len(rows), 'certificate')}", *lines]),
    )


def _expiry(row: dict[str, Any]) -> str:
    return f"{datetime.datetime.fromtimestamp(row['ends_ms'] / 1000, datetime.UTC):%Y-%m-%d}"
