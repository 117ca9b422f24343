"""The `ticketing node` commands."""
