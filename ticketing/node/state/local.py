"""This process's identity and membership."""

from __future__ import annotations

from typing import NamedTuple

from ticketing.node.state.replicated import ReplicatedState
from ticketing.raft.core import Raft


class MemberState(NamedTuple):
    """What a process has only while it is a member of a domain."""

    raft: Raft
    state: ReplicatedState
