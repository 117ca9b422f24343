"""Admits a new acquire. This implements the acquire rows of design/specification.md#requests.

`classify.Admission` is the entry point. It passes each request to one of three cases:

- `plain.FreeKeyAdmission`: an exclusive lock on a key that nobody holds or awaits.
- `plain.ContendedAdmission`: an exclusive lock on any other key.
- `group.GroupAdmission`: a key set, a permit or a shared lock.

The cases share `limits` on the queues, `tries` for requests that do not wait, `repeats` for owners that ask again, and
`refusals`.
"""
