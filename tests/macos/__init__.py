"""The product on macOS, or on its imitation."""
