"""The mutants that `python -m tests.processes.chaos.mutants` runs."""

from tests.sim.mutants.catalog import BY_NAME
from tests.sim.mutants.mutant import Mutant

SHARED = (
    "expires-early",
    "extension-not-counted",
    "second-in-queue",
    "set-overtakes",
    "stale-token-releases",
    "token-twice",
    "wait-too-short",
)
OWN = (
    Mutant(
        "end-too-late",
        "ticketing/client/calls/acquire.py",
        "    return min(by_request, by_response)\n",
        "    return min(by_request, by_response) + lease_ns // 2\n",
        "the library overestimates its lease by 50 %",
        "one holder",
    ),
    Mutant(
        "writes-without-mark",
        "tests/processes/workload/ledger.py",
        "        await advance_mark_async(connection, key, token)\n",
        "",
        "clients write without fencing",
        "writes of one key went backwards",
    ),
)
MUTANTS = (*(BY_NAME[name] for name in SHARED), *OWN)
