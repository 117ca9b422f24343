"""Token files in two revisions, and requests that show what a session may do."""

from msgspec.structs import replace

from tests.server.node.fake_shell import OWNER, VirtualCluster
from ticketing.protocol import frames
from ticketing.protocol.handshake import ClientHandshake
from ticketing.protocol.rights import Rights

TEAM = Rights("team", (b"a/", b"b/"))


def acquire(key, wait=0):
    return frames.encode_w(wait, 60, OWNER + int.from_bytes(key) * 256 + wait, [key], 0, 0, 0)


def reply_to(cluster, client, key):
    return chr(cluster.request(client, acquire(key), b"GDBTE")[0])


def log_in(machine, token):
    client = machine.connect()
    client.handshake = ClientHandshake(token)
    machine.world.until(lambda: client.handshake.outcome)
    return client


def outcomes(machine, *tokens):
    return [log_in(machine, token).handshake.outcome for token in tokens]


def files(revision, *full, admin=("admin",), **named):
    return {
        "token_revision": revision,
        "client_tokens": full,
        "named_tokens": tuple(named.items()),
        "admin_secrets": admin,
    }


FIRST = files(0, "old", "kept", team=TEAM)
SECOND_FILES = files(5, "new", "kept", admin=("admin 2",), team=Rights("team", (b"a/",)))


def push(machines, content):
    for machine in machines:
        machine.settings = replace(machine.settings, **content)
        if machine.node is not None:
            machine.up.reload(machine.settings)


def start(*contents):
    cluster = VirtualCluster()
    for machine, content in zip(cluster.machines, contents, strict=True):
        push([machine], content)
    cluster.start()
    cluster.settle()
    return cluster
