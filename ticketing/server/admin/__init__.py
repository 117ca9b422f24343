"""The server side of the admin API (docs/reference/admin-api.md).

aiohttp is slow to import, so a thread imports this package after the node has started. Until then, connections wait
in the listen backlog.
"""

from ticketing.server.admin.app import AdminServer

__all__ = ["AdminServer"]
