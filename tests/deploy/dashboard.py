"""Reads the generated dashboard as Grafana would. No test runs Grafana itself."""

import json
import re


def read_panels(out):
    """Return the tiles and graphs by their ids."""
    panels = json.loads((out / "grafana-dashboard.json").read_text())["panels"]
    return {panel["id"]: panel for panel in panels if panel["type"] != "row"}


def colour(tile, value):
    """Return a tile's colour. Without data, Grafana uses a mapping for null, or else the first threshold."""
    defaults = tile["fieldConfig"]["defaults"]
    first, *steps = defaults["thresholds"]["steps"]
    if value is not None:
        return [first, *(step for step in steps if step["value"] <= value)][-1]["color"]
    for mapping in defaults["mappings"]:
        if mapping["type"] == "special" and mapping["options"]["match"] == "null":
            return mapping["options"]["result"]["color"]
    return first["color"]


def legend(target, labels):
    """Return the name under which a panel shows one series of a query."""
    return re.sub(r"{{(\w+)}}", lambda match: labels[match[1]], target["legendFormat"])
