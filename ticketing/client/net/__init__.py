"""Connections, sessions and request routing. Each object here belongs to one event loop."""
