"""The leader's lock manager. Nothing here is replicated, performs I/O or reads a clock.

`manager.LockManager` is the entry point and owns one of each part. No part refers back to it.

- `admission/`: proposes, queues or refuses a new acquire. `postponed` delays a refusal that a release would undo.
- `cancellations`, `expiry`, `step_down`: handle cancels, expired leases and the end of leadership.
- `scheduler`: decides the next command for a key. `KeyScheduler.settle` is the one decision point.
- `pauses`, `awaited`: keep queue order across leaders, by pausing keys and by listing them for the next leader.
- `lost_clients`, `liveness`: after an expiry, probe the waiting clients and skip those that do not answer.
- `active_keys`, `wait_queue`, `groups`, `ends`, `quotas`, `resend`: hold the working state, in `keystate` records.
- `proposals`, `barriers`, `replies`: collect the output of one event-loop iteration.

A command is *in flight* from the moment it is buffered until it is applied. A key is *deferred* while its next
command waits for proposal budget or for the clock gate. Long jobs run in bounded *slices*, one per iteration.
The rules are in docs/internals/specification.md#requests and docs/internals/scheduling.md.
"""
