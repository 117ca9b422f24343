"""Copy what this node's history lacks from its peers. design/history.md has the invariants."""
