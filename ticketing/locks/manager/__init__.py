"""The leader's lock manager: wait queues, proposals and replies. Nothing here is replicated."""
