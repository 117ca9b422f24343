"""The waiting acquires, and the keys that have any work. Nothing here decides who is granted a key.

`wait_queue.WaitQueues` adds and removes waiters, and keeps the other modules' indexes in step.
"""
