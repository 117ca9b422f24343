"""Copy node directories to their hosts over SSH."""
