"""Tests that need real node processes."""
