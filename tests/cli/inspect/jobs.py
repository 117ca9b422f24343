"""Calls of CI jobs, each with a client name, a note and a named token."""

import itertools

from tests.server.node.fake_shell import OWNER
from ticketing.common.units import MS
from ticketing.protocol import frames
from ticketing.protocol.rights import Rights

OWNERS = itertools.count(OWNER)
NOW_US = 10**10


def job(cluster, team, number, *keys, limit=0, waited_s=0):
    client = cluster.client(f"deploy.sh runner-{number} 7")
    client.session.rights = Rights(team)
    options = frames.Options(False, (), f"gitlab api pipeline 4821{number}", 0)
    first_us = NOW_US - waited_s * 10**6
    client.send(frames.encode_w(255, 250, next(OWNERS), list(keys), limit, first_us, NOW_US, options))
    cluster.world.run(100 * MS)
    return client
