"""Misbehaving clients and peers against nodes that the tests start on loopback."""
