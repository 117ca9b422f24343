"""Convert a stored history of format 1, `grants-1.sqlite3`. Only the store calls this package, through `migration`."""
