"""Sockets, TLS and admission control."""
