"""The replicated lock table and its snapshots."""
