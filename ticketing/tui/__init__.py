"""`ticketing top`: the live dashboard, a reader of the nodes' admin planes (docs/reference/admin-api.md,
docs/guides/dashboard.md).
"""
