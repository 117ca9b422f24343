"""Tests of the parsers for flags, environment variables and files."""
