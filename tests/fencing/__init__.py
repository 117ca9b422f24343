"""Tests of database fencing."""
