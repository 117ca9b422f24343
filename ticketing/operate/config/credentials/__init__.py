"""Tokens, certificates and CAs in a cluster directory."""
