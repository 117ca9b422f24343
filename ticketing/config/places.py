"""Moved to `ticketing.config.topology`."""

from ticketing.config.topology import size_error

count_fault = size_error
