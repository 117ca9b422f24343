"""The guarantees of docs/reference/fenced-block.md, checked against every driver of every library.

A library's tests subclass `Contract` and provide a seller. `seller.py` describes what a seller does, `scenarios.py`
holds the table of scenarios, and `shop.py` the checks that follow every sale.
"""

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{name}" for name in ("scenarios", "seller", "shop")))

from tests.fencing.contract.runner import Contract  # noqa: E402
from tests.fencing.contract.seller import Driver, ProcessSeller, Seller  # noqa: E402

__all__ = ["Contract", "Driver", "ProcessSeller", "Seller"]
