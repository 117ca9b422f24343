"""Sending and receiving snapshots."""
