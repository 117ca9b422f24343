"""The number of grants that docs/operations/keep-more-history.md says the history holds."""

from itertools import islice

import pytest

from tests.server.history.sale import batches
from ticketing.server.shell.settings import HistorySettings

GRANTS = 20_000


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("per_s", [10_000, 500, 10])
def test_default_size_holds_eighteen_million_typical_grants(store, per_s):
    seconds, sizes = batches(per_s), []
    for _ in range(2):  # The first part also pays for the empty tables.
        for batch in islice(seconds, GRANTS // per_s):
            store.write([batch], batch.to_ms)
        store.close()
        sizes.append(store.path.stat().st_size)
    assert 18e6 < GRANTS * HistorySettings().max_bytes / (sizes[1] - sizes[0]) < 25e6
