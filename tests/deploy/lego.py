"""The unit for lego in company-ca/run-an-agent.md."""

import re

from tests.support.runbook import code_blocks


def lego_unit(version):
    """Return the unit for the lego whose `--version` prints this."""
    unit, command_for_4 = code_blocks("company-ca/run-an-agent", "Run lego", "ini")
    # Debian's build calls its version `dev`.
    if re.search(r"version v?5\.", version):
        return unit
    return unit.partition("ExecStart=")[0] + command_for_4
