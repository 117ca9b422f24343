"""Decide which cluster a command acts on, and read its connection settings.

`search` has the order in which clusters are tried, and `settings` reads the files of the one that it selects. The lock
commands use this package, so it imports the readers of contexts and of `node.toml` only when it needs them.
"""

from ticketing.operate.lookup.found import CURRENT_CONTEXT, HERE, JOB_VARIABLE, USER_FOLDER, Found, announce
from ticketing.operate.lookup.job import job_variables
from ticketing.operate.lookup.search import Need, context_path, locate, locate_nodes
from ticketing.operate.lookup.settings import admin_access, admin_settings, client_settings, load_admin

__all__ = [
    "CURRENT_CONTEXT",
    "HERE",
    "JOB_VARIABLE",
    "USER_FOLDER",
    "Found",
    "Need",
    "admin_access",
    "admin_settings",
    "announce",
    "client_settings",
    "context_path",
    "job_variables",
    "load_admin",
    "locate",
    "locate_nodes",
]
