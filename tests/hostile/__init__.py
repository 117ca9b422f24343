"""Hostile clients, peers and operators against running nodes (docs/operations/security.md)."""
