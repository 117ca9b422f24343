"""The node's side of the admin API: commands, queries, status and events."""
