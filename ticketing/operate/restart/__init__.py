"""The checks of `node restart`, before it stops a node and after the node is back."""
