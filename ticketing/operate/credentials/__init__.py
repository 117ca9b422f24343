"""Rotate credentials on running nodes and verify each step by fingerprint."""
