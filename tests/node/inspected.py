"""A node with shortcuts to its internal state, for tests and the simulator."""

from ticketing.node.node import Node
from ticketing.node.peers.framing import PeerKind


class InspectedNode(Node):
    def __init__(self, settings, shell, resumed=None, **parts):
        super().__init__(settings, shell, resumed, **parts)
        self.settings, self.incarnation = settings, self.local.incarnation

    @property
    def raft(self):
        return self.local.member and self.local.member.raft

    @property
    def state(self):
        return self.local.member and self.local.member.state

    @property
    def member(self):
        return self.local.me

    @property
    def lead(self):
        return self.leadership.leader

    def transfer(self, name):
        return self.leadership.transfer(self.iteration.begin(), name)

    def pose_as_older_version(self, level=0):
        """Take an incarnation of an older feature level. Call this before the node starts."""
        self.incarnation |= 1 << level
        self.local.incarnation = self.bootstrap.protocol._process.incarnation = self.incarnation

    def ignore_certificates(self):
        """Drop the peers' reports about their certificates, as versions up to 1.8 do."""
        del self.router._handlers[PeerKind.CERTIFICATE]
