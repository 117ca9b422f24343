"""Builds the manual as a site with MkDocs: `make site`."""
