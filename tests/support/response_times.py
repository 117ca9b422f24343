"""Response times between nodes, on which the notice and the alert for a slow leader must agree."""

from tests.support.statuses import voter


def sites(names):
    """Place each node in the site with that letter. The sites are 40 ms apart."""
    nodes = range(len(names))
    return [[0 if a == b else 1 if names[a] == names[b] else 40 for b in nodes] for a in nodes]


def without(rows, *numbers):
    """Drop the measurements of these nodes, which are older or have just restarted."""
    return [[None] * len(row) if number in numbers else row for number, row in enumerate(rows, 1)]


# Row N has the milliseconds that node N measures. node-1 leads, and the second value is a better leader.
LAYOUTS = {
    "one site": (sites("aaa"), None),
    "equally far apart": (sites("abc"), None),
    "slow follower": (sites("aab"), None),
    "delayed leader": (sites("abb"), "node-2"),
    "leader in the larger site": (sites("aaabb"), None),
    "leader in the smaller site": (sites("aabbb"), "node-3"),
    "the leader's neighbours do not measure": (without(sites("aaabb"), 2, 3), None),
    "one of five does not measure": (without(sites("abbbb"), 5), "node-2"),
    "no site has a majority": (sites("abbcc"), None),
    "throttled leader": ([[0, 1, 1], [40, 0, 1], [40, 1, 0]], "node-2"),
    "slower but fast": ([[0, 4, 4], [4, 0, 0.2], [4, 0.2, 0]], None),
    "older nodes do not measure": ([[None] * 3, [40, 0, 40], [None] * 3], None),
}


def measured(rows):
    """Return the statuses of a healthy cluster with these measurements."""
    bodies = [voter(number + 1, leads=1, size=len(rows)) for number in range(len(rows))]
    for body, row in zip(bodies, rows, strict=True):
        for member, ms in zip(body["raft"]["members"], row, strict=True):
            member["response_ms"] = ms
    return bodies
