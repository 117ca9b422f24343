"""A node with shortcuts to its internal state, for tests and the simulator."""

from ticketing.server.node.node import Node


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
