"""The state of the grants that a broker holds: their leases, their holders, their extension and their release."""
