"""The client wire protocol, without I/O. Server and client share it, so it uses only the standard library."""
