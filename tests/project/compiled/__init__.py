"""The optional compiled build does what the sources do (CONTRIBUTING.md)."""
