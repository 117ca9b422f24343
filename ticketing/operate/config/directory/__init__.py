"""Creating and finding cluster and node directories."""
