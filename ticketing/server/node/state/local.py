"""This process's identity and membership."""

from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.node.state_files import ControlsDocument
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Member


class MemberState:
    """What a process has only while it is a member of a domain."""

    __slots__ = (
        "after_outage",
        "domain_tag",
        "raft",
        "recovered_ns",
        "resumed_term",
        "state",
        "token_floor",
        "was_voter",
    )

    def __init__(self, raft: Raft, state: ReplicatedState) -> None:
        self.raft = raft
        self.state = state
        """Replaced when a snapshot is installed."""
        self.domain_tag = bytes.fromhex(state.domain.domain_id)
        """Prefix of every Raft message. A process can belong to successive domains with the same node id and links,
        and a late message from one domain must not count in the next.
        """
        self.was_voter = False
        self.resumed_term = 0
        """The saved term, from the resume until a leader is known. Until then, the domain may have gone on without
        this member.
        """
        self.after_outage = False
        """This member has resumed in a domain that had no leader, or it does not know of one yet."""
        self.recovered_ns = 0
        """When this member formed the domain, if an earlier domain may have had waiters."""
        self.token_floor = 0
        """The wall clock's value at the resume. A reverted disk may have forgotten any fencing token below it."""

    def note_leader(self) -> None:
        """End the wait for the first leader after a resume, if there is one now."""
        raft = self.raft
        if self.resumed_term and raft.leader is not None:
            self.after_outage = raft.term > self.resumed_term and raft.vote is not None
            if raft.term == self.resumed_term:
                self.token_floor = 0  # This leader has run all along, so it has forgotten nothing.
            self.resumed_term = 0

    @property
    def leader_record(self) -> MemberRecord | None:
        """The leader's name and addresses, if they are known here."""
        leader = self.raft.leader
        return None if leader is None else self.state.members.find(leader)


class LocalProcess:
    """Who this process is. It holds data only, and only `Node` assigns `member`."""

    __slots__ = (
        "active_ns",
        "cluster_version",
        "controls",
        "incarnation",
        "joining_domain",
        "member",
        "resumes",
        "retirement",
        "settings",
        "spec",
    )

    def __init__(self, settings: NodeSettings, incarnation: int, resumes: int = 0) -> None:
        self.settings = settings
        self.spec = next(spec for spec in settings.places if spec.name == settings.place)
        self.incarnation = incarnation
        """A random number that a process draws at its start, unless it resumes an earlier one and takes its number."""
        self.resumes = resumes
        """Distinguishes the processes of one incarnation. It is 0 unless this process has resumed."""
        self.active_ns = 0
        """When this process last led, took a cover or became a member. Each of these ends its silence."""
        self.member: MemberState | None = None
        self.joining_domain = ""
        """The id of the domain that has accepted this process, while its record is being written."""
        self.retirement = ""
        """Why the node list excludes this installation, or "". Only `NodeLists` sets it."""
        self.controls = settings.stored_controls or ControlsDocument()
        """The operator's newest controls. Only `ControlStore` sets them."""
        self.cluster_version = settings.cluster_version
        """The version in force, which can be above that of the settings. Only `ClusterVersion` raises it."""

    @property
    def me(self) -> Member:
        """The Raft identity. A non-member has node id 0."""
        return Member(0, self.incarnation) if self.member is None else self.member.raft.me

    @property
    def domain_id(self) -> str:
        """The domain that this process belongs to or is joining, or ""."""
        return self.joining_domain if self.member is None else self.member.state.domain.domain_id

    @property
    def member_records(self) -> tuple[MemberRecord, ...]:
        """All known members. Empty on a non-member, and on a learner before its snapshot."""
        return () if self.member is None else self.member.state.members.records
