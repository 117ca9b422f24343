"""Checks of a cluster's files and running nodes."""
