"""A systematic search for dead ends in the operator procedures. See docs/internals/testing.md."""
