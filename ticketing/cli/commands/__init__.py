"""One module for each `ticketing` command."""
