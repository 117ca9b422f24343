"""Create, validate and edit the files of a cluster directory."""
