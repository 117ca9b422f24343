"""Validated arguments, and a broker's settings."""
