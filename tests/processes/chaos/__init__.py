"""Fault injection against real clusters in network namespaces. See design/chaos.md.

- `run`, `report`: one run from setup to verdict.
- `plan`, `nemesis`, `faults`: the seeded schedule, its executor, and one function per kind of fault.
- `forwarder`: slow paths. `tests.support.namespaces` has the network and its packet filters.
- `machines`, `cluster`: node hosts, and the cluster as an operator sees it.
- `liveness`, `stalls`: the availability check and host stalls. `../workload` has the clients and their checks.
- `mutants`: deliberate bugs that a run must catch.
"""
