"""The leader's lock manager. Nothing here is replicated, performs I/O or reads a clock.

`manager.LockManager` is the entry point and owns one of each part. No part refers back to it.

A request passes through these packages, each of which imports only those below it:

- `admission`: proposes, queues or refuses a new acquire.
- `granting`: decides the next command for a key, whenever anything happens to it.
- `leader_changes`: keeps queue order across leaders.
- `in_flight`: proposes commands, and accounts for them until they are applied.
- `queues`: holds the waiters, as the `records` that all parts share.
- `output`: collects the commands, read barriers and replies of one event-loop iteration.

For example, A holds a key and B asks for it. `admission` puts B into `queues`. When A releases, `granting` chooses B,
and `in_flight` proposes one command that ends A's grant and begins B's. Once Raft has applied it, `output` replies to
both. `inspections`, `views` and `stats` only observe.

A command is *in flight* from the moment it is buffered until it is applied. A key is *deferred* while its next
command waits for proposal budget or for the clock gate. Long jobs run in bounded *slices*, one per iteration.
The rules are in design/specification.md#requests and design/scheduling.md.
"""
