"""In-memory Raft. The caller supplies I/O, time and randomness.

`core.Raft` is the entry point. The other modules are:

- `types`, `messages`, `validation`: values, wire messages and their sanity checks.
- `replica`, `log`, `configurations`: state that every role has.
- `quorum`, `membership`: majorities and the allowed configuration changes.
- `election`: roles, timers and votes.
- `follower`: acknowledgements.
- `leader`, with `replication`, `progress`, `barriers` and `transfer`: state that only a leader has.

"Thesis" refers to Diego Ongaro's dissertation. design/raft.md explains the differences from it.
"""
