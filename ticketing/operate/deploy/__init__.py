"""Generates deployment files from a cluster directory and the templates in `ticketing/deploy`."""
