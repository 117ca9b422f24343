"""Node processes and load on this machine."""
