"""The scenarios, in one module per subject. Importing a module registers its scenarios."""

import importlib
import pkgutil

from tests.conformance.context import SCENARIOS, Scenario

for _module in pkgutil.iter_modules(__path__):
    importlib.import_module(f"{__name__}.{_module.name}")

__all__ = ["SCENARIOS", "Scenario"]
