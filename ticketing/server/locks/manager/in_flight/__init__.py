"""Proposes commands, and accounts for them until they are applied.

The lock table shows only applied commands. A decision must also count those that are on their way, or two grants of
one iteration could both take a key's last permit.
"""
