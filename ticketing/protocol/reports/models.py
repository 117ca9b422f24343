"""Typed responses of the admin API. docs/reference/admin-api.md describes the fields.

Attribute names are the JSON keys, so `place` is a node name and 64-bit numbers are decimal strings. During an upgrade
a node may be older or newer than its caller. Every field therefore has a default, and `parse` ignores unknown fields.
"""

import re
from collections.abc import Iterable
from typing import Annotated, Any, get_args, get_origin

import msgspec

from ticketing.protocol.reports.slots import name_slots

# The bounds keep arithmetic on a malformed response from overflowing.
Count = Annotated[int, msgspec.Meta(ge=-(10**18), le=10**18)]
Number = Count | Annotated[float, msgspec.Meta(ge=-1e18, le=1e18)]

PAGE_MAX = 1_000
"""The largest `limit` that a list route accepts."""

SESSIONS_DEFAULT = 20_000
"""A node's default limit, for which it should have enough file descriptors."""

CLIENTS_MAX = 50_000
"""The largest `limit` of `/v1/clients`, which has no pages."""

LOCK_ORDERS = {"queue": "queue", "age": "age", "lease": "lease_left", "key": "key"}
"""The `order` parameter of `/v1/locks` for each value of `--sort`."""

HISTORY_KINDS = ("granted", "released", "expired", "revoked")
GAVE_UP_KINDS = TIMED_OUT, CANCELLED = ("timed_out", "cancelled")
"""How a call left a queue without a grant. The history lists these only on request."""
REFUSED = "refused"
"""A call that a client token's quota refused. The history stores it beside the calls that gave up."""
HISTORY_AGO_MAX_S = 365 * 86_400
HOT_ORDERS = ("grants", "wait", "timeouts", "refusals")

NAMED_CREDENTIALS = ("named_tokens", "read_only_tokens")
"""The keys of `ProcessStatus.loaded` that list named tokens."""


class Model(msgspec.Struct, frozen=True):
    """Base class of all response objects."""


class Addresses(Model, frozen=True):
    """The addresses of the responding node."""

    client: str | None = None
    peer: str | None = None
    admin: str | None = None


class Contact(Model, frozen=True):
    """Where clients and operators reach a node. It is empty if the node is unknown."""

    place: str = ""
    client: str | None = None
    admin: str | None = None


class NamedAddresses(Model, frozen=True):
    """The name and addresses of a node."""

    place: str = ""
    client: str | None = None
    peer: str | None = None
    admin: str | None = None


class ListedNode(NamedAddresses, frozen=True):
    """One node of a node list."""

    generation: Count = 0


class NodeList(Model, frozen=True):
    """A cluster's nodes. Each replacement and resize raises the generation."""

    generation: Count = 0
    nodes: tuple[ListedNode, ...] = ()


class RetiredHost(Model, frozen=True):
    """A replaced or removed installation that has tried to connect."""

    place: str = ""
    address: str = ""
    generation: Count = 0
    attempts: Count = 0
    last_attempt_ms: Number | None = None


class Member(NamedAddresses, frozen=True):
    """One process in the Raft configuration, as the responding node sees it."""

    node_id: str | None = None
    incarnation: str | None = None
    role: str | None = None
    command_id: str | None = None
    linked: bool | None = None
    heard_ms: Number | None = None
    match_index: str | None = None
    lag: Count | None = None
    alive: bool | None = None
    """Whether the verdict counts on it. Only a leader knows."""
    response_ms: Number | None = None
    """Its usual time to answer a clock probe in the last minute."""

    @property
    def silent(self) -> bool:
        """Whether it has not been heard for 2 s, although peers exchange a clock probe every second."""
        return (self.heard_ms or 0) > 2_000

    @property
    def out_of_contact(self) -> bool:
        """Whether it has no link or is silent."""
        return self.linked is False or self.silent

    @property
    def known_lag(self) -> int | None:
        """The lag, unless the member is out of contact. `lag` then counts from its last response."""
        return None if self.out_of_contact else self.lag

    @property
    def last_lag(self) -> int | None:
        """The lag since its last response. If this leader never had one, `lag` is only the length of the log."""
        return self.known_lag if self.match_index == "0" else self.lag


class Cause(Model, frozen=True):
    """A lasting fault that lowers the redundancy."""

    code: str = ""
    """`link`, `clock`, `time_source` or `disk`."""
    nodes: tuple[str, ...] = ()


class RedundancyLimit(Model, frozen=True):
    """Why the redundancy is lower than the number of running voters would allow. It is empty otherwise."""

    causes: tuple[Cause, ...] = ()
    without: tuple[str, ...] = ()
    """Nodes whose loss would stop the grants. Empty if the faults can stop them already."""
    by_count: Count | None = None
    """What the redundancy would be without any fault."""


class RaftStatus(Model, frozen=True):
    """A member's Raft state. It is empty on a node that is not a member."""

    term: str | None = None
    commit_index: str | None = None
    applied_index: str | None = None
    last_index: str | None = None
    joint: bool = False
    transferring: bool = False
    redundancy: Count | None = None
    """How many more voters may fail. Negative when this node cannot reach a majority."""
    members: tuple[Member, ...] = ()
    redundancy_limit: RedundancyLimit = RedundancyLimit()

    @property
    def voters(self) -> list[Member]:
        """The voting members. During a joint configuration these are the incoming voters."""
        return [member for member in self.members if member.role == "voter"]

    def member(self, name: str) -> Member:
        """Return a node's member, or an empty one. A node that is being replaced has two, and the voter wins."""
        return next((member for member in (*self.voters, *self.members) if member.place == name), Member())


class PeerClock(Model, frozen=True):
    """A peer's clock, measured against the responding node's."""

    place: str = ""
    verdict: str | None = None
    difference_ms: Number | None = None
    error_ms: Number | None = None
    age_s: Number | None = None
    round_trip_ms: Number | None = None
    rate_ppm: Number | None = None
    rate_error_ppm: Number | None = None
    steps: Count | None = None
    thrown_away: Count | None = None

    @property
    def wrong(self) -> bool:
        """Whether the measurement proves that one of the two clocks is wrong."""
        return self.verdict in ("outside", "rate")

    @property
    def doubtful(self) -> bool:
        """Whether there is a measurement, and the clock does not count for the gate."""
        return self.wrong or self.verdict == "unclear"

    def problem(self, reference: str) -> str:
        """Say why the clock does not count, or return "". `reference` names the other, as in "the leader's"."""
        if self.verdict in (None, "inside"):
            return ""
        words = {
            "outside": f"is too far from {reference}",
            "unclear": f"may be too far from {reference}",
            "rate": f"runs at a different rate from {reference}",
        }.get(self.verdict or "", "has no recent measurement")
        by = "" if self.difference_ms is None else f" ({self.difference_ms:+.1f} ms)"
        return f"the clock of {self.place} {words}{by}"


class GateStatus(Model, frozen=True):
    """A node's clock gate, and the steps of its wall clock."""

    gate: str | None = None
    delta_ms: Number | None = None
    steps: Count | None = None
    last_step_ms: Number | None = None
    source: str | None = None
    source_ok: bool | None = None
    """Whether the chrony check passes. This and the next two are None without a check."""
    source_lost: bool | None = None
    source_error_ratio: Number | None = None


class ClockStatus(GateStatus, frozen=True):
    """A node's clock gate and its measurements of its peers."""

    peers: tuple[PeerClock, ...] = ()

    def peer(self, name: str) -> PeerClock:
        """Return the measurement of a node, or an empty one."""
        return next((peer for peer in self.peers if peer.place == name), PeerClock())


class ClockVerdict(Model, frozen=True):
    """One node's verdict on its own clock."""

    place: str = ""
    inside: bool | None = None
    peers: tuple[PeerClock, ...] | None = None
    """Only the responding node has measurements."""


class Clocks(GateStatus, frozen=True):
    """The response of `GET /v1/clock`."""

    place: str = ""
    wall_ms: Number | None = None
    nodes: tuple[ClockVerdict, ...] = ()


class JoinRequest(Model, frozen=True):
    """A node that the responding node has asked for admission."""

    place: str = ""
    address: str = ""
    linked: bool = False
    said: str = ""
    """Its last response or link error."""


class ReplacementStatus(Model, frozen=True):
    """A replacement that the responding leader runs or has queued."""

    place: str = ""
    node_id: str | None = None
    stage: str = ""
    text: str = ""
    operator: bool = False


class StoppedVoter(Model, frozen=True):
    """A voter that has stopped cleanly, and resumes if it starts before the Unix time `until_ms`."""

    place: str = ""
    until_ms: Number = 0


class MajorityStatus(Model, frozen=True):
    """A node's part in a recovery by a majority."""

    obstacle: str = ""
    """Why the node's state directory would not count now."""
    wait_s: Number = 0
    """How long the node would wait for old leases after a crash now."""
    recovers_in_s: Number | None = None
    """Without a leader: the rest of that wait, if a majority can recover."""
    waiting_for: tuple[str, ...] = ()
    """Without a leader: why other nodes, or this one, cannot take part."""


class MembershipStatus(Model, frozen=True):
    """A node's progress towards membership."""

    state: str = ""
    waiting_for: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    has_permit: bool | None = None
    forming: bool = False
    lost_voters: tuple[str, ...] = ()
    stopped_voters: tuple[StoppedVoter, ...] = ()
    resumed_after_outage: bool = False
    """The node has resumed in a domain without a leader."""
    recovered: bool = False
    """The node formed its domain in an automatic recovery."""
    peers_in_domain: tuple[str, ...] = ()
    form_wait_s: Number | None = None
    crash_wait_s: Number | None = None
    """How long a new domain would wait for this node's leases if it crashed now."""
    auto_recover: bool = False
    majority: MajorityStatus | None = None
    """Set if the node runs with `recover_with = "majority"`."""
    cluster: str | None = None
    """The digest of the configuration that all nodes must share in order to bootstrap."""
    node_list: NodeList = NodeList()
    config_outdated: bool = False
    """The node uses a newer list than the one in its node.toml."""
    list_unsaved: bool = False
    """The node is still writing its list to `state/`, so a power cut could lose it."""
    retired: tuple[RetiredHost, ...] = ()
    previous_domain: str | None = None
    asked: tuple[JoinRequest, ...] = ()
    replacements: tuple[ReplacementStatus, ...] = ()


class Links(Model, frozen=True):
    """The peers that a node cannot reach, the link format of each one that it can, and counts of link failures."""

    missing: tuple[str, ...] = ()
    formats: dict[str, int] = msgspec.field(default_factory=dict)
    links_refused: Count = 0
    frames_lost: Count = 0
    handshakes_failed: Count = 0


class LoopStatus(Model, frozen=True):
    """Counts of event-loop stalls, and of peer messages from another domain."""

    gaps: Count = 0
    foreign_messages: Count = 0


class Sessions(Model, frozen=True):
    """Client session counts."""

    open: Count | None = None
    unauthenticated: Count | None = None
    legacy: Count | None = None


class LimitUse(Model, frozen=True):
    """How much of one capacity limit is in use."""

    used: Count = 0
    max: Count = 0


class WrongTokens(Model, frozen=True):
    """A run of handshakes with a wrong client token. It is empty if there was none in the last two minutes."""

    count: Count = 0
    first_ago_ms: Number = 0
    last_ago_ms: Number = 0
    sources: dict[str, Count] = msgspec.field(default_factory=dict)
    """Counts for the most recent IP addresses."""


class ClientEvidence(Model, frozen=True):
    """What a node sees of its clients."""

    silent_ms: Number = 0
    """For how long no client has sent anything. Like `present_ms`, it starts again with each leader."""
    present_ms: Number = 0
    """For how long running clients that seek the leader have been connected."""
    wrong_tokens: WrongTokens = WrongTokens()


class TokenStatus(Model, frozen=True):
    """How a node's client and admin tokens compare with those of its peers."""

    revision: Count = 0
    outdated: bool = False
    """This node has missed a change."""
    outdated_peers: tuple[str, ...] = ()
    """The linked peers that lack a change. This node can tell even if they reject the current admin token."""
    revoked: Count | None = None
    """The size of the node's set of revoked secrets. None below cluster version 3, which has no such set."""
    revoked_in_files: Count = 0
    """The revoked secrets that the node's files still have."""
    admits_no_client: bool = False
    """Every client token in the node's files is revoked."""
    held: dict[str, Count] | None = None
    """The keys and permits that each named token holds, also after its removal. None on a non-member."""


class WaitHistogram(Model, frozen=True):
    """Grants by waiting time. The last count is for waits above the last bound."""

    bounds_ms: tuple[Number, ...] = ()
    counts: tuple[Count, ...] = ()
    maxima_ms: tuple[Number, ...] = ()
    """The longest wait recorded in each bucket."""


class StuckKey(Model, frozen=True):
    """A key that has not changed hands while many callers timed out on it. It is empty if there is none."""

    key: str = ""
    name: str = ""
    """The holder's name."""
    held_ms: Number = 0
    waiting: Count = 0
    timeouts: Count = 0
    """In the last 30 to 60 s."""


class LockStats(Model, frozen=True):
    """Lock totals. Only the leader reports queues and waits."""

    held: Count | None = None
    next_token: str | None = None
    waiting: Count | None = None
    keys_waited_for: Count | None = None
    waits: WaitHistogram = WaitHistogram()
    key_sets: Count | None = None
    semaphores: Count | None = None
    permits: Count | None = None
    readers: Count | None = None
    stuck: StuckKey = StuckKey()


NOT_RECORDED = "not_recorded"
SAMPLED = "sampled"
"""The node's queue was full."""
NOT_SEARCHED = "not_searched"
"""The search took too long."""
STOPPED = "stopped"
"""The node had recorded all that it had applied, and was not running."""


class HistoryGap(Model, frozen=True):
    """A period from which events may be missing."""

    from_ms: Number = 0
    to_ms: Number = 0
    why: str = ""
    """`SAMPLED`, `NOT_SEARCHED`, `STOPPED`, or else `NOT_RECORDED`."""


class HistoryCopy(Model, frozen=True):
    """The progress of copying one period of the history from a peer. It is empty if no long copy is running."""

    source: str = ""
    percent: Count = 0
    remaining_bytes: Count = 0


class HistoryStatus(Model, frozen=True):
    """What a node's history has. A node of 2.0 does not send it."""

    enabled: bool = False
    since_ms: Number | None = None
    """When the history begins. None if the node has recorded nothing yet."""
    gaps: tuple[HistoryGap, ...] = ()
    keeps_from_ms: Number = 0
    """The node copies nothing from before this time, because its limits of age and size would delete it."""
    copy: HistoryCopy = HistoryCopy()
    copied_bytes: Count = 0
    """What this process has copied from its peers. It rises only while a copy advances."""
    copy_fault: str | None = None
    """Why the last attempt to copy from some peer failed."""


class ProcessStatus(Model, frozen=True):
    """The load and the credentials of a node's process."""

    pid: Count | None = None
    compiled: bool | None = None
    """Whether the node runs the compiled build."""
    client_connections: Count | None = None
    client_connections_max: Count | None = None
    clients_at_the_door: Count | None = None
    """Client connections that have not authenticated yet."""
    clients_turned_away: Count | None = None
    peer_connections: Count | None = None
    loop_busy: Number | None = None
    loop_busy_peak: Number | None = None
    longest_turn_ms: Number | None = None
    longest_turn_cpu_ms: Number | None = None
    tls: bool | None = None
    certificate_ends_ms: Number | None = None
    certificate_periods_ms: tuple[tuple[Number, Number], ...] = ()
    """When each certificate of the chain becomes valid and when it expires, from the node's own to the root."""
    certificate_fault: str | None = None
    external_certificate: bool | None = None
    """Whether an agent on the host renews the certificate."""
    reload_fault: str | None = None
    reload_pending: str | None = None
    """Why changed TLS files are unusable, while the node still waits for their renewal to finish."""
    loaded: dict[str, list[str]] = msgspec.field(default_factory=dict)
    """Fingerprints of the credentials in use, by kind. A read-only token does not get them."""
    read_only_caller: bool = False
    """The token that asked for this status cannot change the cluster."""
    settings: dict[str, Any] = msgspec.field(default_factory=dict)
    """The values in use that only a restart changes, by their key in node.toml."""
    restart_needed: tuple[str, ...] = ()
    """The keys of `settings` that have another value in the node's file."""
    cluster_name: str = ""
    moved_here: bool = False
    """The node's last member ran on another host and did not stop cleanly, so it may still run there."""
    recovery_obstacle: str | None = None
    """Why the state directory would not allow automatic recovery, or ""."""
    not_resumed: str | None = None
    """Why this process discarded the state that its predecessor saved."""
    history_fault: str | None = None
    """Why the node cannot write its history now."""
    history: HistoryStatus = HistoryStatus()


class PauseInfo(Model, frozen=True):
    """An operator's pause of a key, or with `prefix` of all keys that begin with `key`."""

    key: str = ""
    prefix: bool = False
    who: str = ""
    reason: str = ""
    since_ms: Count = 0
    until_ms: Count = 0
    """When it ends by itself, or 0."""

    def overlaps(self, key: str, *, prefix: bool = False) -> bool:
        """Return whether it covers a key, or some of the keys with a prefix."""
        return (
            key == self.key
            or (self.prefix and key.startswith(self.key))
            or (prefix and self.key.startswith(key))
        )


class ControlSummary(Model, frozen=True):
    """How many controls a node has."""

    pools: Count = 0
    disabled_slots: Count = 0
    pauses: Count = 0
    oldest_pauses: tuple[PauseInfo, ...] = ()


class NodeStatus(Model, frozen=True):
    """The response of `GET /v1/status`, from the node that builds it to the command that prints it.

    A part that does not apply is an empty model, never None, so readers need no checks. `server.admin.status_json`
    writes such a part as null or omits it, and `parse` restores it.
    """

    format: Count = 0
    place: str = ""
    version: str | None = None
    feature_level: Count = 0
    cluster_version: Count = 0
    """The cluster version in force in this node. From 2 on, the cluster allows weights."""
    configured_cluster_version: Count = 0
    """The one in its `node.toml`. It is lower if the node has learnt the version from a peer or its saved state."""
    supported_cluster_version: Count = 0
    """The highest cluster version that the node's release supports. A node of 2.0 does not state it."""
    cluster_id: str | None = None
    controls: ControlSummary = ControlSummary()
    standalone: bool = False
    node_id: str | None = None
    incarnation: str | None = None
    resumes: Count = 0
    """How often this member has resumed in a new process."""
    domain: str | None = None
    wall_ms: Number | None = None
    role: str | None = None
    serving: bool = False
    leader: Contact = Contact()
    leader_serves: bool = False
    stopping: bool = False
    serves_in_s: Number = 0
    disk_fault: str | None = None
    membership: MembershipStatus = MembershipStatus()
    addresses: Addresses = Addresses()
    sessions: Sessions = Sessions()
    limits: dict[str, LimitUse] = msgspec.field(default_factory=dict)
    """By the setting's name in the table `limits`. Only the serving leader reports more than `sessions`."""
    clients: ClientEvidence = ClientEvidence()
    tokens: TokenStatus = TokenStatus()
    links: Links = Links()
    counters: dict[str, Count] = msgspec.field(default_factory=dict)
    clock: ClockStatus = ClockStatus()
    raft: RaftStatus = RaftStatus()
    locks: LockStats = LockStats()
    loop: LoopStatus = LoopStatus()
    process: ProcessStatus = ProcessStatus()
    """The admin server adds this part, because the node logic knows nothing of its process."""

    @property
    def process_identity(self) -> tuple[str | None, int]:
        """Differs for every process of a node, also for one that has resumed."""
        return self.incarnation, self.resumes

    @property
    def configured_names(self) -> set[str]:
        """The node names in its configuration."""
        return set(self.membership.nodes or (self.place, *self.links.missing, *self.links.formats))

    @property
    def resume_within_s(self) -> int:
        """How long after a clean stop the node could resume. 0 if it is set not to."""
        within_s = self.process.settings.get("node.resume_within_s")
        return within_s if isinstance(within_s, int) else 0

    @property
    def is_member(self) -> bool:
        """Whether the node belongs to a domain. Otherwise `raft` and `locks` are empty."""
        return self.domain is not None

    @property
    def ready(self) -> bool:
        """Whether the node serves clients or can redirect them to a serving leader."""
        return self.serving or self.leader_serves

    @property
    def seniority(self) -> tuple[int, int]:
        """A sort key that puts newer domains (higher first tokens) last, and within a domain higher terms."""
        return to_int((self.domain or "").partition(".")[0]) or 0, to_int(self.raft.term) or 0


class Lock(Model, frozen=True):
    """A key and its holder. The holder's fields are None for a free key that has waiters."""

    key: str = ""
    token: str | None = None
    owner: str | None = None
    name: str | None = None
    lease_s: Number | None = None
    lease_left_ms: Number | None = None
    renewal: Count | None = None
    granted_at_ms: Number | None = None
    waiting: Count | None = None
    longest_wait_ms: Number | None = None
    remote: str | None = None
    remotes: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()
    """For a key set, all of its keys. They share one fencing token and one lease."""
    slot: Count | None = None
    """For a semaphore, this permit's slot, or the lowest of its slots."""
    limit: Count | None = None
    """For a semaphore, its pool's limit, or else the smallest limit among its holders."""
    in_use: Count | None = None
    """For a semaphore, the number of permits held."""
    token_name: str | None = None
    """The name of the holder's client token, if it has one."""
    shared: bool = False
    """A reader. `slot` tells it from the others, and `in_use` counts them."""
    own_limit: Count | None = None
    """The limit that this holder asked for, if it is above `limit`."""
    note: str | None = None
    blocked_by: str | None = None
    """For a free key, the held key that its first waiter is waiting for."""
    weight: Count | None = None
    """For a semaphore, the number of permits in this grant."""
    slot_ranges: str | None = None
    """For a weight above 1, all of its slots, such as `0-1,5`."""
    holders: Count | None = None
    """For a semaphore or readers, the number of grants."""
    paused: bool = False
    """An operator has paused the key. Only the serving leader reports it."""

    @property
    def grant_count(self) -> int:
        """The number of grants that hold this lock's key."""
        return self.holders or 1

    @property
    def slots_name(self) -> str:
        """A permit's slots for people, such as `slot 2` or `slots 0-1,5`."""
        return name_slots(self.slot, self.weight, self.slot_ranges)

    @property
    def identity(self) -> tuple[str, int | None]:
        """What identifies this row across hand-overs."""
        return self.key, self.slot

    @property
    def label(self) -> str:
        """A short description of a key set, a permit or a reader. It is empty for a plain lock."""
        if self.shared:
            return f"shared by {self.in_use}"
        if self.limit:
            own = f", own limit {self.own_limit}" if self.own_limit else ""
            return f"{self.slots_name}, {self.in_use}/{self.limit} used{own}"
        return f"set of {len(self.keys)}" if self.keys else ""


class Waiter(Model, frozen=True):
    """One queued request."""

    owner: str | None = None
    name: str | None = None
    remote: str | None = None
    waited_ms: Number | None = None
    """Since the start of its call, which can span several requests and leaders."""
    wait_left_ms: Number | None = None
    lease_s: Number | None = None
    keys: tuple[str, ...] = ()
    """For a key set, all of its keys."""
    token_name: str | None = None
    shared: bool = False
    limit: Count | None = None
    """For a permit, the limit that it asks for. None if it uses its pool's."""
    renews: bool = False
    """It asked for the longest wait, so its client usually asks again when `wait_left_ms` runs out."""
    note: str | None = None
    weight: Count | None = None
    """For a semaphore, the number of permits that it asks for."""

    def kind(self, *, weighted: bool) -> str:
        """Say what it asks of readers or a semaphore. If its list is `weighted`, a limit would read like a weight."""
        if weighted and self.weight:
            return f"weight {self.weight}"
        return "reader" if self.shared else f"limit {self.limit}" if self.limit else ""


def any_weight(rows: Iterable[Lock | Waiter]) -> bool:
    """Return whether any of these holders or waiters takes several permits."""
    return any((row.weight or 1) > 1 for row in rows)


class QueueEntry(Model, frozen=True):
    """A waiter in one key's queue."""

    position: Count = 0
    """1 for the first in the queue."""
    waiter: Waiter = Waiter()
    lock: Lock = Lock()
    """The key and its holder. For a semaphore or readers, that is the oldest one."""


class QueueEntries(Model, frozen=True):
    """The response of `GET /v1/waiters`."""

    entries: tuple[QueueEntry, ...] = ()
    more: bool = False


class PermitShare(Model, frozen=True):
    """How many of a semaphore's permits are held with one client token."""

    token_name: str | None = None
    permits: Count = 0


class LockPage(Model, frozen=True):
    """The response of `GET /v1/locks`."""

    locks: tuple[Lock, ...] = ()
    next: str | None = None
    stale: bool = False
    """The responding node is not the serving leader."""
    more: bool | None = None
    """Whether further locks may match. None if the node examined only the head of the order."""


class Client(Model, frozen=True):
    """The sessions, grants and waiting requests that share a client name and a token name."""

    name: str = ""
    token_name: str | None = None
    remotes: tuple[str, ...] = ()
    sessions: Count = 0
    """0 for a client that has disconnected and still holds locks."""
    locks: Count = 0
    waiting: Count = 0
    learns_members: bool = False
    """Each of its sessions has asked for the nodes' addresses. A client uses them only with verified TLS."""

    @property
    def address(self) -> str:
        """The first session's address and the number of others, for people."""
        if not self.remotes:
            return "disconnected"
        return self.remotes[0] + (f" +{self.sessions - 1}" if self.sessions > 1 else "")


class ClientList(Model, frozen=True):
    """The response of `GET /v1/clients`."""

    clients: tuple[Client, ...] = ()
    more: bool = False


class LockDetail(Model, frozen=True):
    """The response of `GET /v1/locks/{key}`."""

    lock: Lock | None = None
    waiters: tuple[Waiter, ...] = ()
    waiting: Count = 0
    next: str | None = None
    permits: tuple[Lock, ...] = ()
    """For a semaphore, a page of its held permits. `lock` is one of them."""
    blocked_by: str | None = None
    permits_by_token: tuple[PermitShare, ...] = ()
    """For a semaphore, all of its permits, largest share first."""

    @property
    def grants(self) -> tuple[Lock, ...]:
        """The listed permits of a semaphore, or else the one holder, if there is one."""
        return self.permits or ((self.lock,) if self.lock and self.lock.token else ())


class HistoryEvent(Model, frozen=True):
    """The start or the end of a grant, or a call that gave up."""

    time_ms: Number = 0
    what: str = ""
    """One of `HISTORY_KINDS` or `GAVE_UP_KINDS`."""
    key: str = ""
    token: str | None = None
    name: str | None = None
    token_name: str | None = None
    note: str | None = None
    held_ms: Number | None = None
    lease_s: Number | None = None
    slot: Count | None = None
    shared: bool = False
    set_size: Count | None = None
    """For a key set, the number of its keys. Each has its own event."""
    who: str | None = None
    """The operator who revoked the grant, or the other client that released it."""
    why: str | None = None
    who_token_name: str | None = None
    ended_ms: Number | None = None
    outcome: str | None = None
    """When and how a grant ended. Only its start has these, and only if the end lies after the searched period."""
    waited_ms: Number | None = None
    """How long the call waited, or None if that is unknown."""
    limit: Count | None = None
    """The limit of a permit's semaphore."""
    calls: Count | None = None
    """How many calls gave up. For several, `waited_ms` is their mean."""
    weight: Count = 1
    """How many permits the call took or asked for."""
    slot_ranges: str | None = None
    """All slots of a grant with a weight above 1, such as `0-1,5`. `slot` is the lowest."""

    @property
    def identity(self) -> tuple[str, str, str | None]:
        """What is equal in every node's copy of this event."""
        return self.what, self.key, self.token


class Coverage(Model, frozen=True):
    """What a response from the history may lack."""

    since_ms: Number | None = None
    """When the responding node's history begins."""
    gaps: tuple[HistoryGap, ...] = ()
    stale: bool = False
    """The responding node is not the serving leader, so it may lack the newest events."""
    fault: str | None = None
    """Why the node cannot write its history now."""


class History(Coverage, frozen=True):
    """The response of `GET /v1/history`, newest event first."""

    events: tuple[HistoryEvent, ...] = ()


class Grant(Model, frozen=True):
    """One key of one grant, from its start to its end. `HistoryEvent` describes the fields that both have."""

    token: str = ""
    key: str = ""
    name: str | None = None
    token_name: str | None = None
    note: str | None = None
    granted_ms: Number = 0
    ended_ms: Number | None = None
    outcome: str | None = None
    """`released`, `expired` or `revoked`. None if no end is recorded."""
    lease_s: Number | None = None
    slot: Count | None = None
    shared: bool = False
    set_size: Count | None = None
    who: str | None = None
    who_token_name: str | None = None
    why: str | None = None
    waited_ms: Number | None = None
    limit: Count | None = None
    weight: Count = 1
    slot_ranges: str | None = None


class Use(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the statistics need of one key of one grant. It is a JSON array, which is quicker to write and read."""

    token: int
    key: str
    token_name: str | None
    granted_ms: Count
    last_ms: Count
    """When the grant ended, or was last seen to be held."""
    ended: bool = True
    waited_ms: Count | None = None
    limit: Count | None = 1
    """It is 1 for a lock or a reader, and None for a permit whose limit is unknown."""
    shared: bool = False
    weight: Count = 1


class Ends(Model, frozen=True):
    """Ended `Use`s of one key as columns, which take a fraction of the time to write and read."""

    key: str = ""
    tokens: tuple[int, ...] = ()
    granted_ms: tuple[Count, ...] = ()
    held_ms: tuple[Count, ...] = ()
    waited_ms: tuple[Count, ...] = ()
    kind: tuple[int, ...] = ()
    """Each grant's position in `kinds`."""
    kinds: tuple[tuple[str | None, Count, bool, Count], ...] = ()
    """Each is a `token_name`, a `limit`, `shared` and a `weight`."""


class Page(Coverage, frozen=True):
    """A part of a period's grants, in the order of their fencing tokens."""

    next: str | None = None
    """The node has searched up to this fencing token. None on the last page."""
    newest_token: str | None = None
    """The highest fencing token in the node's history."""


class GrantPage(Page, frozen=True):
    """The response of `GET /v1/history/grants`."""

    grants: tuple[Grant, ...] = ()


class UsagePage(Page, frozen=True):
    """The response of `GET /v1/history/usage`."""

    uses: tuple[Use, ...] = ()
    ends: Ends = Ends()
    """Further uses, which come from the node's index of busy keys."""


class GaveUpPage(History, frozen=True):
    """The response of `GET /v1/history/gave-up`."""

    next: str | None = None
    """The position after which the next page begins. None on the last page."""


class HotKey(Model, frozen=True):
    """One key's totals over the window of `HotKeys`."""

    key: str = ""
    grants: Count = 0
    wait_ms: Number = 0
    timeouts: Count = 0
    waiting: Count = 0
    refusals: Count = 0


class HotKeys(Model, frozen=True):
    """The response of `GET /v1/hot`."""

    keys: tuple[HotKey, ...] = ()
    window_s: Number = 0


class Learner(Model, frozen=True):
    """The progress of a replacement process."""

    node_id: str | None = None
    match_index: str | None = None
    lag: Count | None = None
    snapshot_percent: Number | None = None


class Change(Model, frozen=True):
    """A node replacement that is announced or in progress."""

    place: str = ""
    state: str = ""
    why: str = ""
    since_ms: Number | None = None
    operator: bool = False
    command_id: str | None = None
    learner: Learner = Learner()


class Resize(Model, frozen=True):
    """A change between three and five voters."""

    state: str = ""
    """`waiting`, `catching_up`, `swapping` or `done`."""
    why: str = ""
    generation: Count = 0
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


class Members(Model, frozen=True):
    """The response of `GET /v1/members`."""

    members: tuple[Member, ...] = ()
    changes: tuple[Change, ...] = ()
    highest_node_id: str | None = None
    node_list: NodeList = NodeList()
    resize: Resize | None = None


class CanStop(Model, frozen=True):
    """The response of `GET /v1/can-stop`."""

    can_stop: bool = False
    reason: str | None = None
    redundancy_after: Count | None = None
    causes: tuple[Cause, ...] | msgspec.UnsetType = msgspec.UNSET
    """Present if the only obstacle is that the remaining majority could not grant locks, which `--force` overrides."""


class StartCheck(Model, frozen=True):
    """The response of `POST /v1/start-check`. It is empty if the check gave no result."""

    version: str = ""
    """The installed version that ran the check, which may differ from the running one."""
    problem: str = ""
    """Why a start would fail."""
    peer_secrets: tuple[str, ...] = ()
    """The fingerprints of the peer secrets in the files."""
    warning: str = ""
    """The files that this process cannot read. A start fails unless a supervisor provides them."""


class Checksum(Model, frozen=True):
    """The response of `GET /v1/checksum`."""

    index: str | None = None
    checksum: str | None = None
    held: Count | None = None


class Disconnected(Model, frozen=True):
    """The response of `POST /v1/disconnect`."""

    sessions: Count = 0
    admin_connections: Count = 0


class AuditAction(Model, frozen=True, omit_defaults=True):
    """What an audit line reports, as values. `protocol/reports/audit.py` has the codes and their sentences."""

    code: str = ""
    node: str = ""
    """The node that it concerns, if that need not be the one that reports it."""
    nodes: tuple[str, ...] = ()
    cause: str = ""
    """A code that says why a command was refused, or why a leader hands over."""
    who: str = ""
    why: str = ""
    """With `who`, only for lines whose `facts` lack them."""


class StreamEvent(Model, frozen=True):
    """One line of `GET /v1/events`. Which fields are set depends on `kind` and `what`."""

    kind: str = ""
    what: str = ""
    time_ms: Number = 0
    step_ms: Number = 0
    place: str = ""
    stage: str = ""
    text: str = ""
    event: str = ""
    facts: dict[str, Any] = msgspec.field(default_factory=dict)
    action: AuditAction = AuditAction()
    """Audit events have no `what`. This says what happened."""
    number: Count = 0
    leader: Contact = Contact()
    term: str | None = None
    gate: str = ""
    node_id: str | None = None
    redundancy: Count | None = None
    causes: tuple[Cause, ...] = ()
    counts: dict[str, Count] = msgspec.field(default_factory=dict)
    key: str = ""
    token: str | None = None
    name: str | None = None
    token_name: str | None = None
    who: str | None = None
    why: str | None = None
    domain: str = ""
    recovered: bool = False
    role: str = ""
    serving: bool = False
    source: str | None = None
    source_ok: bool | None = None
    outside: list[str] = msgspec.field(default_factory=list)
    clocks: tuple[PeerClock, ...] = ()
    """The peers of `outside`, as values."""
    token_names: list[str] = msgspec.field(default_factory=list)
    fault: str | None = None
    longest_ms: Number = 0


class ErrorBody(Model, frozen=True):
    """The `error` object of a failed request."""

    code: str = ""
    message: str = ""
    hint: str = ""
    leader: dict[str, Any] | None = None
    reason: str = ""


def parse[M: Model](model: type[M], value: object) -> M:
    """Convert decoded JSON to `model`. This never raises.

    A field that is missing, null or of the wrong type gets its default, so one odd value does not hide the rest.
    """
    if not isinstance(value, dict):
        return model()
    try:
        return msgspec.convert(value, model)
    except msgspec.ValidationError:
        fields = msgspec.structs.fields(model)
        found = {field.name: _parse_field(field.type, value.get(field.name)) for field in fields}
        return model(**{name: item for name, item in found.items() if item is not None})


def _parse_field(annotation: Any, value: object) -> object:
    inner = (get_args(annotation) or (annotation,))[0]
    if not (isinstance(inner, type) and issubclass(inner, Model)):
        try:
            return msgspec.convert(value, annotation)
        except msgspec.ValidationError:
            return None
    if get_origin(annotation) is tuple:
        return tuple(parse(inner, item) for item in objects(value))
    return parse(inner, value) if isinstance(value, dict) else None


def objects(value: object) -> list[dict[str, Any]]:
    """Return the objects in a JSON array, or an empty list if `value` is not an array."""
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def is_named(name: str | None, holder: str) -> bool:
    """Return whether a client's name has `holder` as whole words, so that `web-1` does not select `web-10`."""
    return not holder or f" {holder} " in f" {name or ''} "


def mentions(note: str | None, text: str) -> bool:
    """Return whether a note has `text` with no ASCII letter or digit beside it: `17` finds `order-17`, not `170`."""
    return not text or bool(re.search(f"(?<![0-9A-Za-z]){re.escape(text)}(?![0-9A-Za-z])", note or ""))


def to_int(text: str | None) -> int | None:
    """Return the value of a 64-bit decimal string, or None if it is missing or malformed."""
    return int(text) if text and text.isascii() and text.isdigit() and len(text) <= 20 else None
