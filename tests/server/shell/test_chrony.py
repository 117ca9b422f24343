"""The chrony check, against a scripted `chronyc`."""

import pytest

from tests.server.scripted import scripted_server
from tests.server.shell.fake_chronyc import check, script
from ticketing.server.shell import chrony


def tracking(
    reference="C0000201",
    stratum=4,
    offset=-0.000002,
    delay=0.0004,
    dispersion=0.0002,
    leap="Normal",
    address="192.0.2.1",
    updated=1,
):
    return (
        f"{reference},{address},{stratum},{updated},{offset},0,0,-12.3,0,0,{delay},{dispersion},16.2,{leap}\n"
    )


def chronyc(directory, **reports):
    for name, text in reports.items():
        (directory / name).write_text(text)
    return script(directory, f'[ "$1" = -c ] && cat "{directory}/$2"')


AUTHDATA = "nts,NTS\nkey,SK\nplain,-"


def rows(sources, reach=377):
    return "\n".join(f"{source},1,6,{reach}" for source in sources.split())


def test_synchronised_clock_passes_and_reports_its_error_bound(tmp_path):
    verdict = check(chronyc(tmp_path, tracking=tracking()), 0.25)
    assert verdict.synchronised
    assert "0.4 ms" in verdict.detail


@pytest.mark.parametrize(
    "report",
    [
        "",
        "506 Cannot talk to daemon\n",
        tracking() * 2,
        tracking(leap="Normal,more"),
        tracking(reference="7F7F0101", stratum=10),
        tracking(stratum="x"),
        tracking(stratum=0),
        tracking(stratum=16),
        tracking(leap="Not synchronised"),
        tracking(leap=""),
        tracking(offset="nan"),
        tracking(offset=-0.3),
        tracking(dispersion=0.3),
        tracking(delay=0.6),
    ],
)
def test_any_other_report_fails(tmp_path, report):
    assert not check(chronyc(tmp_path, tracking=report), 0.25).synchronised


@pytest.mark.parametrize(
    ("sources", "authenticated"),
    [
        ("^,*,nts", True),
        ("^,*,key\n^,+,nts\n^,-,plain", True),
        ("^,*,nts\n^,+,plain", False),
        ("^,?,nts\n^,*,plain", False),
        ("^,?,nts", False),
        ("#,*,PHC0", False),
        ("garbage", False),
    ],
)
def test_every_source_in_use_must_be_authenticated(tmp_path, sources, authenticated):
    command = chronyc(tmp_path, tracking=tracking(), sources=rows(sources), authdata=AUTHDATA)
    assert check(command, 0.25, require_authenticated=True).synchronised is authenticated
    assert check(command, 0.25).synchronised


@pytest.mark.parametrize(
    ("seen", "selected", "listed", "passes"),
    [
        pytest.param([(1, "^,*,nts ^,-,plain")], "nts", "nts plain", True, id="the other was not in use"),
        pytest.param([(1, "^,*,nts")], "nts", "key", True, id="chrony tries another address"),
        pytest.param([(1, "^,*,nts ^,+,plain"), (1, "^,*,nts")], "nts", "nts", False, id="lost in turn"),
        pytest.param([(1, "^,*,nts ^,+,plain"), (2, "^,*,nts")], "nts", "nts", True, id="set again"),
        pytest.param([(1, "^,*,nts")], "plain", "nts plain", False, id="selected between two checks"),
        pytest.param([], "nts", "nts key", True, id="a new node"),
        pytest.param([], "nts", "nts plain", False, id="a new node and mixed sources"),
        pytest.param([], "plain", "nts", False, id="a new node and a deleted source"),
    ],
)
def test_without_a_source_those_of_the_last_update_decide(tmp_path, seen, selected, listed, passes):
    checker = chrony.Checker(chronyc(tmp_path, authdata=AUTHDATA), 0.25, require_authenticated=True)
    for updated, sources in seen:
        chronyc(tmp_path, tracking=tracking(address="nts", updated=updated), sources=rows(sources))
        assert not checker.check().lost
    chronyc(
        tmp_path,
        tracking=tracking(address=selected, dispersion=0.1, offset=0, delay=0),
        sources=rows(" ".join(f"^,?,{name}" for name in listed.split()), reach=0),
        authdata="\n".join(row for row in AUTHDATA.split() if row.split(",")[0] in listed),
    )
    verdict = checker.check()
    assert (verdict.synchronised, verdict.lost, verdict.error_ratio) == (passes, True, 0.4)


@pytest.mark.parametrize("broken", [None, "tracking", "sources", "authdata"])
@pytest.mark.parametrize(("updated", "passes"), [(1, True), (2, False)])
def test_an_update_that_no_check_saw_may_have_used_any_source(tmp_path, broken, updated, passes):
    reports = {
        "tracking": tracking(address="nts"),
        "sources": rows("^,*,nts ^,-,plain"),
        "authdata": AUTHDATA,
    }
    checker = chrony.Checker(chronyc(tmp_path, **reports), 0.25, require_authenticated=True)
    assert checker.check().synchronised
    if broken:
        (tmp_path / broken).unlink()
        assert not checker.check().synchronised
    lost = {
        "tracking": tracking(address="nts", updated=updated),
        "sources": rows("^,?,nts ^,?,plain", reach=0),
    }
    chronyc(tmp_path, **reports | lost)
    assert [checker.check().synchronised for _ in range(2)] == [passes] * 2


def test_a_wrapper_that_gives_only_the_tracking_report_loses_no_source(tmp_path):
    verdict = check(chronyc(tmp_path, tracking=tracking(), sources=tracking(), authdata=tracking()), 0.25)
    assert (verdict.synchronised, verdict.lost) == (True, False)


def test_a_selected_source_that_does_not_answer_is_lost_even_if_authdata_is_denied(tmp_path):
    verdict = check(chronyc(tmp_path, tracking=tracking(), sources=rows("^,*,nts", reach=0)), 0.25)
    assert (verdict.synchronised, verdict.lost) == (True, True)


def test_missing_failing_or_hanging_chronyc_fails(tmp_path, monkeypatch):
    assert not check(str(tmp_path / "missing"), 0.25).synchronised
    for ending in ("exit 1", "exec sleep 5"):
        monkeypatch.setattr(chrony, "TIMEOUT_S", 0.2)
        assert not check(script(tmp_path, f'echo "{tracking()}"; {ending}'), 0.25).synchronised


@pytest.mark.parametrize("required", [False, True])
async def test_node_distrusts_its_clock_until_chrony_passes(tmp_path, required):
    command = chronyc(tmp_path, tracking=tracking())
    async with scripted_server(tmp_path, chronyc=command, clock_require_authenticated=required) as server:
        assert [(await server.node.next("clock"))[0] for _ in range(2)] == [False, not required]
