"""What an operator does to a cluster. Nothing here parses a command line."""
