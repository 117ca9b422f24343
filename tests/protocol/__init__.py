"""Tests of the client wire protocol."""
