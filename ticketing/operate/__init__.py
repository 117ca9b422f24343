"""What the commands do to a cluster, and the parts that they do it with. Nothing here parses a command line."""
