"""Keeps queue order across leaders, although queues are not replicated.

The old leader lists its `keys_with_waiters` for its followers, and at `step_down` tells the waiters to ask again. The
new leader `pauses` those keys until the waiters are back.
"""
