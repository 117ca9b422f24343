"""Membership changes: rejoining, replacing and stopping nodes."""
