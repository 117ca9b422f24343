"""What a `Lock` does around a block or a decorated function."""
