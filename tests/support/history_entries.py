"""Read a batch of the history without a file."""

from ticketing.server.history import blocks


def entries_of(*batches):
    """Take the entries of some batches through their blocks."""
    drafts = (draft for batch in batches for draft in batch.take_drafts())
    texts = (blocks.inflate(blocks.pack(draft, compressed=False).parts) for draft in drafts)
    return [entry for parts in texts for entry in blocks.entries_of(blocks.unpack(parts))]
