"""The asyncio shell around one node: listeners, TLS, peer links, the admin API and files."""
