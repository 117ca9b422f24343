"""Lock logic without I/O: the replicated `table`, the leader's `manager`, and the `commands` between them."""
