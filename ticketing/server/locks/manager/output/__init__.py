"""Collects what one event-loop iteration sends out: commands for the log, read barriers, and replies."""
