"""The replicated state of a domain."""
