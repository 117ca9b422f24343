"""Generates deployment files from a cluster directory and the files in `templates/`."""
