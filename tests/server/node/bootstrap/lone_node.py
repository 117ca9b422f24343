"""One node's bootstrap state with a scripted host, so that a test can change one condition at a time."""

from types import SimpleNamespace

from msgspec.structs import replace

from tests.server.node.bootstrap.model import START_WALL_MS, BootstrapCluster
from ticketing.server.node.bootstrap.majority import SILENCE_MIN_NS
from ticketing.server.node.bootstrap.messages import (
    Offer,
)
from ticketing.server.node.bootstrap.state import BootstrapState
from ticketing.server.node.peers.handshake import LinkIdentity, LinkPeer
from ticketing.server.node.peers.rollback_detection import ReportedState
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.state.initial import InitialState, initial_members
from ticketing.server.node.state_files import Cover, Epoch, LeaseBound

ID, OTHER_ID = "a" * 16, "b" * 16
SETTINGS = NodeSettings(
    place="node-2", places=BootstrapCluster(3).places, cluster="digest", permit="permit", auto_recover=True
)
INCARNATIONS = {"node-1": 16, "node-2": 32, "node-3": 48}
BOUND = LeaseBound(Epoch(OTHER_ID, (1, 2, 3), 3), 2, 0)
STATE = InitialState(
    domain_id=ID,
    first_token=100,
    members=initial_members(SETTINGS, INCARNATIONS),
    delta_ns=SETTINGS.delta_ns,
    quarantine_s=0,
    permit="",
    cluster="digest",
    formed_wall_ms=START_WALL_MS,
)
COVER = Cover((1, 1, 1), {"node-1": 1, "node-2": 2, "node-3": 3}, 1, 0)
READY = {
    "active_ns": 0,
    "clock_approved": True,
    "clock_within": True,
    "cover": None,
    "cover_obstacle": "",
    "disk_fault": "",
    "domain": "",
    "electable": False,
    "first_token": 0,
    "joining": False,
    "leader_alive": False,
    "lease_bound": BOUND,
    "random_bytes": bytes.fromhex(ID),
    "resuming": False,
    "retired": False,
    "state_doubt": "",
    "token_mark": 99,
}


def peer(name, **facts):
    identity = LinkIdentity(name, 0, INCARNATIONS[name], "", "digest", "permit", "1")
    return LinkPeer(
        facts=replace(identity, **facts), purpose="peer", format=1, reported_state=ReportedState()
    )


def offer_of(incarnation, **fields):
    """Return the offer of a process that has been silent for long enough."""
    return replace(
        Offer(incarnation, COVER, 0, 0, SILENCE_MIN_NS, 0, False, False, "", SILENCE_MIN_NS), **fields
    )


class LoneNode:
    """A process without links, by default of node-2. `host` holds the answers of its `BootstrapHost`."""

    def __init__(self, host=(), settings=(), state=()):
        self.host = READY | dict(host)
        calls = SimpleNamespace(**{name: lambda *_, name=name: self.host[name] for name in READY})
        settings = replace(SETTINGS, **dict(settings))
        self.state = BootstrapState(settings, INCARNATIONS[settings.place], calls, 0)
        for name, value in ({"wall_ms": START_WALL_MS} | dict(state)).items():
            setattr(self.state, name, value)

    def sent(self):
        return [message for _, message in self.state.take_output().messages]
