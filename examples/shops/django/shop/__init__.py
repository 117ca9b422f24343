"""A shop that sells each seat once. See ../../README.md."""
