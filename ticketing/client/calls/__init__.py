"""The requests that one call makes, from its start to its ticket or its error."""
