"""Decides the next command for a key. `scheduler.KeyScheduler.settle` is the one decision point.

It asks `rule` who may have a free key. `next_waiter` finds the first live waiter, and `nested_requests` and
`lost_clients` are the two exceptions to queue order. `expiry` and `cancellations` end grants and waits.
"""
