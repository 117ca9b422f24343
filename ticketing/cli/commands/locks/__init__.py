"""The `ticketing locks` commands."""
