"""A systematic search for dead ends in the operator procedures. See tests/README.md."""
