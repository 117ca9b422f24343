"""Generates the tables and plots of the performance pages."""
