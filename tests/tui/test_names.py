"""Holder names in a narrow column."""

import pytest

from tests.tui.fake_cluster import FIRST_TOKEN, FakeCluster, Lock
from tests.tui.harness import run_dashboard
from ticketing.operate.console.text import width_of
from ticketing.tui.render.names import shorten


@pytest.mark.parametrize(
    ("pattern", "parts"),
    [
        ("checkout checkout-7d9f8b6c5d-{} 1", ("x2k4p", "x2m9q", "b7wzt")),
        ("worker {}.eu-west-1.compute.internal 48211", ("web01", "web02", "web11")),
        ("[billing] gunicorn a-very-long-host-name {}", ("48211", "48212")),
        ("예약 서비스 서울-{}-운영-클러스터 1", ("가", "나")),
    ],
)
def test_the_part_that_differs_is_kept(pattern, parts):
    names = frozenset((*map(pattern.format, parts), "another program"))
    for part in parts:
        short = shorten(pattern.format(part), names, 17, "…")
        assert (part in short, width_of(short) <= 17, short[0]) == (True, True, pattern[0]), short


async def test_pods_differ_at_80_columns():
    async with FakeCluster() as cluster:
        pods = ("x2k4p", "b7wzt")
        cluster.hold(
            *(
                Lock(f"k{n}", FIRST_TOKEN + n, name=f"checkout checkout-7d9f8b6c5d-{pod} 1")
                for n, pod in enumerate(pods)
            )
        )
        async with run_dashboard(cluster, size=(80, 24)) as top:
            assert all(map(top.shows, pods))
