"""The HTTP lock API: a stateless process on top of the client library. See design/gateway.md."""
