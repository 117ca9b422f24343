"""Functions that turn dashboard state into lines of text. They perform no I/O."""
