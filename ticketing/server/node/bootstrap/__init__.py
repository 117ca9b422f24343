"""Bootstrap: how the configured nodes agree to start a new domain."""
