"""Taking locks and running commands under them. Works in a client-only install."""
