"""Turns the table of scenarios into one test for each driver and scenario."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fencing.contract.databases import DATABASES
from tests.fencing.contract.scenarios import SCENARIOS, SHORT
from tests.fencing.contract.seller import ProcessSeller
from tests.fencing.contract.shop import Shop
from tests.support.cluster import checkout
from tests.support.needs import missing
from tests.support.releases import LAST_RELEASE
from ticketing.testing import TemporaryNode


def cases(drivers):
    known = {name for scenario in SCENARIOS for name in (scenario.name, scenario.needs)}
    assert known >= SHORT
    done = set()
    for driver in drivers:
        options = "".join(f"-{name}={value}" for name, value in driver.options.items())
        for name, reason in driver.lacks.items():
            assert name in known, f"{driver.name} lacks {name!r}, which is no feature or scenario"
            assert reason, f"say why {driver.name} lacks {name!r}"
        for scenario in SCENARIOS:
            kind = (driver.database, options, scenario.name)
            if scenario.applies_to(driver) and not (scenario.once and kind in done):
                done.add(kind)
                name = f"{driver.database}-{driver.name}{options}-{scenario.name.replace(' ', '_')}"
                in_ci = driver.in_ci == "all" or (driver.in_ci == "short" and scenario.name in SHORT)
                yield pytest.param(driver, scenario, id=name, marks=() if in_ci else pytest.mark.exhaustive)


class QuickContract:
    """A subclass lists its `drivers`, and has a class-scoped fixture `seller`."""

    drivers = ()

    def pytest_generate_tests(self, metafunc):
        if metafunc.definition.name == "test_contract":
            metafunc.parametrize(("driver", "scenario"), list(cases(self.drivers)))

    @pytest.fixture(scope="class")
    @classmethod
    def contract_node(cls):
        with TemporaryNode() as node:
            yield node

    @pytest.fixture(scope="class")
    @classmethod
    def pgbouncer(cls, postgres):
        with postgres.pgbouncer() as socket:
            yield socket

    @pytest.fixture(scope="class")
    @classmethod
    def pgpool(cls, postgres):
        with postgres.pgpool() as socket:
            yield socket

    @pytest.fixture(scope="class")
    @classmethod
    def old_worker(cls):
        try:
            source = checkout(LAST_RELEASE)
        except OSError, subprocess.CalledProcessError:
            missing("this test needs the git history")
        command = [sys.executable, "-P", Path(__file__).with_name("old_worker.py")]
        with ProcessSeller(command, env=os.environ | {"PYTHONPATH": str(source)}) as worker:
            assert Path(worker.ask("locate")["value"]).is_relative_to(source)
            yield worker

    @pytest.fixture(scope="class")
    @classmethod
    def open_shops(cls, contract_node):
        """The last test's shop, if it passed. Opening one takes longer than most scenarios."""
        shops = []
        yield shops
        for shop in shops:
            shop.close()

    def test_contract(self, driver, scenario, seller, contract_node, open_shops, request):
        fixtures = {name: request.getfixturevalue(name) for name in scenario.fixtures}
        if open_shops and open_shops[0].driver is not driver:
            open_shops.pop().close()
        if not open_shops:
            open_shops.append(Shop(seller, driver, DATABASES[driver.database](request), contract_node))
        (shop,) = open_shops

        def play():
            if shop.settings is None:
                shop.connect()
            scenario.play(shop, *scenario.arguments, **fixtures)
            shop.clear()

        try:
            seller.run(play)
        except Exception:
            for each in (seller, fixtures.get("old_worker")):
                if each:
                    each.reset()
            open_shops.pop().close()
            raise


@pytest.mark.slow
class Contract(QuickContract):
    """For drivers that need a database server or another language's tools."""
