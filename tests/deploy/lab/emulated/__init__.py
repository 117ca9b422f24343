"""Reboots and power cuts of machines that have their own kernel, clock and disk. See tests/README.md.

- `machines`: runs them under QEMU. `load`: the application that asks for locks meanwhile.
"""
