"""The Python client on a Windows CPython under Wine. `make test-windows` runs it."""
