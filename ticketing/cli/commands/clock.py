"""`ticketing clock`: the differences between the nodes' clocks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer

from ticketing.admin.client import fetch_statuses, require_any, statuses_of
from ticketing.admin.clocks import ClockReport, clock_findings, clock_report
from ticketing.advice import cmd
from ticketing.cli.options import (
    AdminContext,
    Interval,
    Watch,
    Wide,
    example,
    new_app,
)
from ticketing.cli.watch import interval, repeat
from ticketing.console.cells import cell, measurement, text
from ticketing.console.errors import ExitCode
from ticketing.console.numbers import difference, duration
from ticketing.console.page.blocks import Column, Page, State, Table, Verdict, detail
from ticketing.console.result import Lines, Result, table, warning
from ticketing.console.text import UNICODE, Cell, Tone
from ticketing.console.words import listed, sentence
from ticketing.reports.models import NodeStatus, PeerClock

_VERDICTS = {
    "inside": Cell("within limit"),
    "outside": Cell("too far", Tone.BAD),
    "unclear": Cell("may be too far", Tone.WARN),
    "rate": Cell("wrong rate", Tone.BAD),
}
_NOT_MEASURED = Cell("not measured", Tone.WARN)

app = new_app()


@app.command(epilog=example("ticketing clock --watch"))
def clock(
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 9 unless every clock is within the limit.")
    ] = False,
    watch: Watch = False,
    every: Interval = "2",
    wide: Wide = False,
    *,
    context: AdminContext,
) -> Result:
    """Compare the nodes' clocks.

    Shows each node's measurement of its peers, and its time source. Locks are granted only while a majority of the
    clocks is within the limit of the leader's. Exits with 7 if no leader is serving.
    """
    access, interval_s = context.access, interval(every)

    def fetch() -> Result:
        replies = require_any(fetch_statuses(access))
        clocks = clock_report(replies)
        code = ExitCode.UNHEALTHY if check and clocks.faults else ExitCode.DONE
        return Result(
            msgspec.to_builtins(clocks),
            _show(clocks),
            ExitCode.UNREACHABLE if clocks.leader is None else code,
            page=_page(clocks, statuses_of(replies), wide=wide),
            wide=wide,
        )

    return repeat(context, fetch, interval_s) if watch else fetch()


def _show(clocks: ClockReport) -> Lines:
    state = {"open": "OK (gate open)", "closed": "APART (gate closed)"}.get(clocks.gate or "", "unknown")
    limit = cell(clocks.delta_ms and clocks.delta_ms / 2, "{:g} ms")
    yield (f"clocks {state}  limit {limit}  leader {cell(clocks.leader)}")
    rows = []
    for node in clocks.nodes:
        if not node.reachable:
            rows.append([node.place, *["-"] * 5, "unreachable", "-"])
        rows += [
            [
                node.place,
                text(peer.place),
                measurement(peer.difference_ms, peer.error_ms),
                cell(peer.age_s, "{:.1f} s ago"),
                cell(peer.round_trip_ms, "{:.2f} ms"),
                measurement(peer.rate_ppm, peer.rate_error_ppm, "ppm"),
                text(peer.verdict),
                cell(peer.steps),
            ]
            for peer in node.peers
        ]
    if rows:
        yield from table(
            ("NODE", "PEER", "DIFFERENCE", "MEASURED", "ROUND TRIP", "DRIFT", "VERDICT", "STEPS"), rows
        )
    for node in clocks.nodes:
        if node.reachable:
            yield (f"{node.place} time source: {text(node.source or 'not checked')}")
        if node.steps:
            last = measurement(node.last_step_ms, None)
            yield (f"{node.place} wall-clock steps: {node.steps}, the last by {last}")
    for fault in clocks.faults:
        yield warning(fault)


def _page(clocks: ClockReport, statuses: Sequence[NodeStatus], *, wide: bool) -> Page:
    # Without a leader, any node's measurements can still show the wrong clock.
    base = next((status for status in statuses if status.place == clocks.leader), statuses[0])
    findings = list(clock_findings(base, statuses))
    suspects = sorted({name for finding in findings for name in finding.nodes})
    yield _verdict(clocks, base.clock.peers, suspects)
    for fault in (*clocks.faults, *(each.problem for each in findings if each.code != "clock_wrong")):
        yield detail(sentence(fault))
    yield ""
    rows = []
    for node in clocks.nodes:
        dot = Tone.BAD if not node.reachable else Tone.WARN if node.place in suspects else Tone.GOOD
        peer = base.clock.peer(node.place)
        state = _VERDICTS.get(peer.verdict or "", _NOT_MEASURED)
        if node.place == base.place:
            state = Cell("reference")
        elif not node.reachable:
            state = Cell("unreachable", Tone.BAD)
        rows.append(
            (
                State(node.place, dot),
                measurement(peer.difference_ms, peer.error_ms),
                state,
                f"{node.steps}, last {measurement(node.last_step_ms, None)}" if node.steps else "",
                text(node.source or "not checked") if node.reachable else "-",
            )
        )
    yield Table(
        (
            Column("NODE", cut_to=16),
            Column("DIFFERENCE", right=True),
            Column("VERDICT"),
            Column("STEPS", 1),
            Column("TIME SOURCE", 2, cut_to=12, wraps=True),
        ),
        rows,
    )
    yield ""
    if wide:
        yield from (_pairs(clocks), "")
    if suspects:
        page = "docs/operations/troubleshooting.md#clocks"
        yield f"Fix time synchronization on the host of {listed(suspects)}. See {page}."
    elif clocks.leader is None or len(statuses) < len(clocks.nodes):
        yield "For the cause and the next step, run:"
        yield cmd.STATUS


def _verdict(clocks: ClockReport, peers: tuple[PeerClock, ...], suspects: Sequence[str]) -> Verdict:
    if clocks.leader is None:
        return Verdict(Tone.BAD, "No leader is serving, so no node decides whether the clocks agree.")
    limit = cell(clocks.delta_ms and clocks.delta_ms / 2, "{:g} ms")
    if clocks.gate != "open":
        return Verdict(Tone.BAD, f"Too few clocks agree to within {limit}.")
    if clocks.faults or suspects:
        return Verdict(Tone.WARN, f"A majority of the clocks agrees to within {limit}, which is enough.")
    if not peers:
        return Verdict(Tone.GOOD, "A single node has no other clock to disagree with.")
    largest = max(abs(peer.difference_ms or 0) for peer in peers)
    return Verdict(
        Tone.GOOD, f"The clocks agree. The largest difference is {largest:.1f} ms, and the limit is {limit}."
    )


def _pairs(clocks: ClockReport) -> Table:
    numbers = ("DIFF ms", "AGE", "RTT ms", "DRIFT ppm", "STEPS")
    return Table(
        (
            Column("NODE"),
            Column("PEER"),
            *(Column(title, right=True) for title in numbers),
            Column("VERDICT"),
        ),
        [
            (
                node.place,
                text(peer.place),
                difference(peer.difference_ms, peer.error_ms, UNICODE),
                duration(None if peer.age_s is None else peer.age_s * 1000),
                cell(peer.round_trip_ms, "{:.2f}"),
                difference(peer.rate_ppm, peer.rate_error_ppm, UNICODE),
                cell(peer.steps),
                _VERDICTS.get(peer.verdict or "", _NOT_MEASURED),
            )
            for node in clocks.nodes
            for peer in node.peers
        ],
    )
