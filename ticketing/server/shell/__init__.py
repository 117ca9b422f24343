"""The I/O of a node: sockets, TLS, timers, the log and the files in `state/`."""
