"""Parsers for what users type: flags, environment variables and files. Shared with the client library."""
