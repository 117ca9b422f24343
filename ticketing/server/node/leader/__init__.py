"""State that exists only while this node is the leader."""
