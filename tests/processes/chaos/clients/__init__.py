"""Faults on the client's own side, against a healthy cluster: `python -m tests.processes.chaos.clients`.

- `run`: the client processes, their faults, and an observer of who holds each key.
- `checks`: what must be true of the result.
"""
