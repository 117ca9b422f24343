"""Load generators, which run in a separate client process."""
