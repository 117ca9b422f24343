"""Tests of the cluster directory and its files."""
