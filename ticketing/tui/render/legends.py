"""What the help says about each screen's columns and marks. A meaning fits one line of the dialog."""

Legend = dict[str, dict[str, str]]
"""The meaning of each label, by section."""

_GRANT = {
    "TOKEN": "The grant's fencing token",
    "HELD": "Time since the lock was granted",
    "LEFT": "Time until the lease expires, unless it is extended",
    "LEASE": "The part of the lease that is left",
}

MAIN: Legend = {
    "Locks": {
        "KEY": "The lock's name; +2 means a key set with two more keys",
        "HOLDER": "Program, host and process id, after any [token name]",
        "FROM": "The holder's address",
        **_GRANT,
        "WAITERS": "Requests in the key's queue",
        "MAX WAIT": "How long the first of them has waited",
        "NOTE": "What the caller attached, such as its pipeline",
        "POSITION": "Where a waiter that / has found stands in its key's queue",
        "!": "May be stuck: held longer than its lease, and others wait",
        "paused": "An operator has stopped new grants; enter shows why",
    },
    "Pauses and pools": {
        "prefix": "The pause covers all keys that begin like this",
        "SINCE": "Time since the pause began",
        "ENDS IN": "Time until the pause ends by itself",
        "IN USE": "Permits that are held",
        "LIMIT": "The pool's permits, including its disabled slots",
    },
    "Nodes": {
        "TERM": "The Raft term, which rises with each election",
        "COMMIT": "The last log entry that a majority has",
        "APPLIED": "The last log entry in the node's lock table",
        "LAG": "Log entries behind the leader",
        "CLOCK ms": "Difference from the leader's clock, and its margin of error",
        "SESSIONS": "Open client connections",
        "CPU": "Event loop load; above 70%, heartbeats are at risk",
        "CERT": "Days until the certificate expires",
        "SEEN": "Time since the node last answered",
    },
    "Activity": {
        "wait": "Estimated waits of the last ten seconds' grants",
        "rejected/s": "Requests refused as busy or in a rush; h shows their keys",
        "expiries/s": "Leases that ran out before a release",
    },
}

KEY: Legend = {
    "Queue": {
        "WAITED": "Time since the call began",
        "TIMEOUT IN": "Time until it gives up; unknown with over 255 s left",
        "LEASE": "The lease that it asks for",
        "OWNER": "The request's id",
    },
    "Last hour": {
        "wait": "The longest wait of the calls granted then",
        "in use": "The mean number of permits held; a lock has one",
        "gave up": "Calls that timed out or were cancelled",
        "full": "Time with no free permit, or with a wait on a weighted key",
    },
    "Permits and readers": {"SLOT": "The numbers of the permits, or of the reader", **_GRANT},
}

HOT: Legend = {
    "Totals of about the last minute": {
        "GRANTS": "Grants that ended",
        "PER S": "Those grants per second",
        "WAITED": "The sum of the callers' waits",
        "TIMEOUTS": "Calls that timed out",
        "REFUSED": "Requests refused as busy or in a rush",
        "WAITERS": "Requests in the queue now",
    }
}

CLIENTS: Legend = {
    "Clients": {
        "CLIENT": "Program, host and process id",
        "TOKEN NAME": "The named client token that it uses",
        "LOCKS": "Locks that it holds",
        "WAITERS": "Its requests that wait",
    }
}
