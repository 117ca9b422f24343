"""The cost of each operation through each interface, relative to a plain lock."""
