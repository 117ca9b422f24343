"""Runs the operations manual on machines with a booted systemd. See docs/internals/deployment-tests.md.

- `layers`: builds the machines' file systems. `machines`: boots them. `operator`: follows the pages on them.
- `client`: the application that runs meanwhile.
"""
