"""The one client workload of the tests that run real clusters, and its checks.

- `workers`: the workload, which uses the Python client. `record`: its history, and the checker's view of it.
- `load`: runs it inside a test. `process`, `__main__`: run it in another network namespace.
- `blocks`: a client program with threads, signals and automatic extension, for faults on the client's side.
- `ledger`: its fenced writes to PostgreSQL.
"""
