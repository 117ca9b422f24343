"""The HTTP lock API: a stateless process on top of the client library. See docs/internals/gateway.md."""
