"""One module per measured system, with its servers and clients."""
