/* Recovery by a majority. design/recovery.md#the-model explains it, and test_model.py sets the capitalised
 * limits and switches. A set of directories is a bit mask. Directories 0 to 2 vote at first, and TARGET after a change.
 * Raft is assumed: a commit is one step, in which any quorum hears the leader. Any step can be delayed for ever. */

#define SIZE (TARGET > 15 -> 5 : (TARGET > 7 -> 4 : 3))
#define UNLIMITED 200
#define has(set, i) ((set) >> (i) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))
#define most(set, all) (2 * size((set) & (all)) > size(all))
#define quorum(set, d) (most(set, voters[d]) && most(set, outgoing[d]))
#define alive(d) (formed[d] && quorum(members[d], d))
#define unsettled(d) (voters[d] != outgoing[d] || plain[d])
#define later(a, b) (first[issuer[a]] > first[issuer[b]] || (issuer[a] == issuer[b] && a > b))
#define raise(value, to) value = (value < (to) -> (to) : value)
#define lower(value, to) value = (value > (to) -> (to) : value)
#define when(condition, action) if :: condition -> action :: else fi

/* Covers, numbered from 1. A closed one has no roster. A lease is long (1) or over at once (0). */
byte issued, issuer[COVERS + 2], roster[COVERS + 2], lease[COVERS + 2], mark[COVERS + 2];
/* Directories: the synced cover, the one being written, and the highest recorded first token. */
byte disk[5], writing[5], recorded[5];
/* Domains, numbered from 1. `outgoing` differs from `voters` in a joint configuration. */
#define D (DOMAINS + 1)
byte domains, first[D], token[D], voters[D], outgoing[D], members[D];
byte unrecorded[D], offers[D];               /* who has yet to record the domain, and whose offer still holds */
byte current[D], lease_limit[D], mark_limit[D];  /* the leader's cover, and the limits in force */
bool formed[D], closed[D], plain[D];         /* `plain`: a member keeps no covers */
/* The domain of a live lease, and who has not been silent since its grant. Only a commit ends a node's silence:
 * a node that has recorded a domain in vain may offer again at once. */
byte holder, recent, granted, grants, elections;
byte d, who;                                 /* the choices of one step */
hidden byte i, e, base, leases, marks, synced, TWO_DOMAINS_GRANT, TOKENS_FALL;

inline lapse(set) { for (e : 1 .. DOMAINS) { offers[e] = offers[e] & ~(set) }; skip }
inline commit() { when(OFFER_LAPSES, lapse(who)); when(holder, recent = recent | who) }
inline leave(node) {
    for (e : 1 .. DOMAINS) { members[e] = members[e] & ~(1 << node) };
    writing[node] = 0; lapse(1 << node)
}
inline issue(set, length) {
    issued++; current[d] = issued; issuer[issued] = d; roster[issued] = set;
    if
    :: set -> lease[issued] = length; mark[issued] = token[d] + 2; closed[d] = false;
       when(LOWER_AT_ONCE, lower(lease_limit[d], length); lower(mark_limit[d], mark[issued]))
    :: else
    fi
}
/* A member vouches for the limits that its disk has both before and after its write. */
inline count() {
    leases = 0; marks = 0; synced = 0; base = current[d];
    for (i : 0 .. SIZE - 1) {
        if
        :: disk[i] == base || (writing[i] == base && roster[disk[i]] == roster[base]) ->
           leases = leases | (lease[disk[i]] & lease[base]) << i;
           marks = marks | (mark[disk[i]] >= mark[base]) << i; synced = synced | (disk[i] == base) << i
        :: else
        fi };
    when(most(leases, voters[d]) || (leases && !LEASE_ON_MAJORITY), lease_limit[d] = 1);
    when(most(marks, voters[d]) || (marks && !MARK_ON_MAJORITY), raise(mark_limit[d], mark[base]));
    when(!roster[base] && (most(synced, voters[d]) || (synced && !CLOSED_ON_MAJORITY)), unlimit())
}
inline unlimit() { closed[d] = true; lease_limit[d] = 1; mark_limit[d] = UNLIMITED }
inline begin(set, above) {
    domains++; first[domains] = above + 1; token[domains] = above + 1; voters[domains] = set; outgoing[domains] = set
}
/* The nodes in `who` offer to recover, and one of them proposes. They need not be all the nodes that run. */
inline propose() {
    base = 0; leases = 0; marks = 0; synced = 1;
    for (i : 0 .. SIZE - 1) {
        if
        :: has(who, i) ->
           when(later(disk[i], base) && (NEWEST_DECIDES || roster[disk[i]]), base = disk[i]);
           when(writing[i] || (!disk[i] && EMPTY_EXCLUDED), synced = 0);
           raise(leases, lease[disk[i]]); raise(marks, mark[disk[i]]); raise(marks, recorded[i])
        :: else
        fi };
    when(!HIGHEST_LIMITS, leases = lease[base]);
    if
    :: synced && !(who & ~roster[base]) && most(who, roster[base]) &&
       (!leases || (ALL_SILENT -> !(who & recent) : who & ~recent)) ->
       begin(roster[base], marks); unrecorded[domains] = who; offers[domains] = who
    :: else
    fi
}
/* The operator stops every process, and forms a domain with TARGET once the lease has expired. */
inline form() {
    marks = granted;
    for (e : 1 .. DOMAINS) { raise(marks, first[e]) };
    begin(TARGET, marks);
    for (i : 0 .. SIZE - 1) {
        leave(i); when(has(TARGET, i), recorded[i] = marks + 1);
        when((has(TARGET, i) -> FORM_VOIDS : OLD_HOSTS_ERASED && most(~TARGET, 7)), disk[i] = 0) };
    formed[domains] = true; members[domains] = TARGET
}
/* A formed domain has ended all earlier ones, so a member that meets a later domain loses nothing by leaving. */
inline check() {
    for (e : 1 .. DOMAINS) {
        if
        :: alive(e) ->
           when(holder && holder != e, assert(TWO_DOMAINS_GRANT));
           for (i : 1 .. DOMAINS) { when(i != e && formed[i] && first[i] >= first[e], assert(TWO_DOMAINS_GRANT)) };
           when(token[e] < granted, assert(TOKENS_FALL))
        :: formed[e] && !alive(e) ->  /* Nothing depends on these any more, and forgetting them saves states. */
           token[e] = 0; current[e] = 0; lease_limit[e] = 0; mark_limit[e] = 0; closed[e] = false
        :: else
        fi };
    d = 0; who = 0
}

#define pick(value, from, to) value = from; do :: value < to -> value++ :: break od
#define may_issue (alive(d) && issued <= COVERS)
/* A cover goes to one process. Its delay in the network is part of the delay of its write. */
#define receive(k) d_step { k <= issued && issuer[k % (COVERS + 2)] == d && has(members[d], who) && !writing[who] && \
    (later(k % (COVERS + 2), disk[who]) && (k == current[d] || !SENT_TO_MEMBERS) || !NEVER_BACK) -> \
    writing[who] = k; lapse(1 << who) }
#define rejoin(node) d_step { has(voters[d] & ~members[d], node) && voters[d] == outgoing[d] -> \
    leave(node); members[d] = members[d] | 1 << node; who = who | 1 << node; commit() }
/* Nothing more can go wrong once the last domain has formed, or can no longer form. */
#define open(x) (x <= DOMAINS && unrecorded[x % D] && !(unrecorded[x % D] & ~offers[x % D]))
#define goes_on (domains < DOMAINS || open(2) || open(3))

init {
    d_step { begin(7, 0); d = 1; formed[1] = true; members[1] = 7; issue(7, LONG); disk[0] = 1; disk[1] = 1; disk[2] = 1;
             count(); d = 0 };
end: do
    :: atomic { goes_on -> pick(d, 1, domains);  /* The leader acts alone. */
        if
        :: d_step { may_issue && !unsettled(d) -> issue(voters[d], 1) }
        :: d_step { may_issue && !unsettled(d) && (holder != d || !COVER_OUTLASTS) -> issue(voters[d], 0) }
        :: d_step { may_issue && (TARGET || PLAIN) -> issue(0, 0) }
        :: d_step { alive(d) && current[d] && !unsettled(d) -> count() }
        :: d_step { holder -> holder = 0; recent = 0 }
        :: d_step { FORM && !holder && domains == 1 -> form() }
        :: else
        fi; d_step { check() } }
    :: atomic { goes_on -> pick(d, 1, domains); pick(who, 3, (1 << SIZE) - 1);  /* It commits with the members in `who`. */
        if
        :: formed[d] && !(who & ~members[d]) && quorum(who, d) ->
           if
           :: d_step { grants < GRANTS && token[d] + 2 <= mark_limit[d] ->
                       grants++; token[d] = token[d] + 2; granted = token[d]; when(lease_limit[d], holder = d); commit() }
           :: d_step { elections < ELECTIONS -> elections++; current[d] = 0; lease_limit[d] = 0; mark_limit[d] = 0;
                       closed[d] = false; when(unsettled(d), unlimit()); commit() }
           :: d_step { PLAIN && (closed[d] || !CLOSED_FOR_PLAIN) -> plain[d] = !plain[d]; unlimit(); commit() }
           :: d_step { TARGET && !FORM && voters[d] == 7 && (closed[d] || !CLOSED_FOR_CHANGE) ->
                       voters[d] = TARGET; members[d] = members[d] | (TARGET & ~7); unlimit(); commit() }
           :: d_step { voters[d] != outgoing[d] -> outgoing[d] = voters[d]; commit() }
           :: rejoin(0) :: rejoin(1) :: rejoin(2) :: rejoin(3) :: rejoin(4)
           :: else
           fi
        :: d_step { d == domains && domains < DOMAINS -> propose() }
        :: else
        fi; d_step { check() } }
    :: atomic { goes_on -> pick(d, 1, domains); pick(who, 0, SIZE - 1);  /* One node acts. */
        if
        :: d_step { leave(who) }
        :: receive(1) :: receive(2) :: receive(3) :: receive(4)
        :: d_step { writing[who] -> disk[who] = writing[who]; writing[who] = 0 }
        :: d_step { !EMPTY_EXCLUDED -> leave(who); disk[who] = 0 }
        :: d_step { has(unrecorded[d] & offers[d], who) ->
                    when(PARTICIPANTS_LEAVE, leave(who)); when(FLOOR_RECORDED, recorded[who] = first[d]);
                    members[d] = members[d] | 1 << who; unrecorded[d] = unrecorded[d] & ~(1 << who);
                    formed[d] = !unrecorded[d] }
        fi; d_step { check() } }
    od
}
