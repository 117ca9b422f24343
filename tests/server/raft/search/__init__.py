"""Searches hostile schedules of the real Raft class for a counterexample. See design/raft.md#the-search."""
