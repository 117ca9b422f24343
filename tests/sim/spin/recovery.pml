/* Bootstrap, recovery, resuming and generations. Read this beside design/recovery.md, which states the bounds.
 *
 * Raft is assumed to be correct: a domain's replicated state is one variable, which changes only while a majority of
 * its voters runs. Any step may be delayed for ever, which covers dead hosts, lost messages, pauses and slow disks.
 * Time passes in ticks of one lease. Timeouts only forbid steps, so the model leaves them out.
 *
 * test_model.py defines the limits DOMAINS, JOINS, GRANTS, FAULTS and PREPARES, and sets RESUMES and each switch to 1
 * or 0. */

#define NONE 255
#define SLOTS (3 + PREPARES)              /* node-1, node-2, and each installation of node-3 */
#define NAME(p) (p < 2 -> p : 2)
#define MAX(a, b) (a > b -> a : b)
#define TWO(bits) (((bits) & ((bits) - 1)) != 0)

typedef List { byte gen, third = 2 }      /* A node list: its generation, and the slot that it lists as node-3. */
/* An epoch, a lineage, the domain that a recovery has proposed since, and whether a lease may be alive. */
typedef Bound { short members, id; byte dom, next; bit busy }
#define OF(n, ids) ((ids) << 5 * (n) >> 5)  /* In a bound, each domain has five bits for its node ids. */
typedef Slot {
    byte gen, mark; List list; Bound bound;  /* a node directory */
    bit promised; byte dom, id;              /* its process; a node id is one bit, so 7 is the three initial voters */
    byte stale_dom, stale_id                 /* a saved state that ought to be void; 0 while all switches are on */
}
typedef Domain {
    bit formed, quarantine, lease, inherited;  /* `inherited`: a removed member may have granted the lease */
    byte alive, members, voters;               /* sets of node ids; a member is alive in a process or a saved state */
    byte saved;                                /* the members that are alive only in a saved state */
    bit reverted;                              /* The token has gone back, and no leader has raised it yet. */
    byte token; List list
}
mtype = { PERMIT, OPERATOR, RECOVERY, DISCARD }
typedef Attempt { mtype cause; bit abandoned, wait; byte dom, recorded; short ids; Bound epoch }

Slot s[SLOTS]; Domain d[DOMAINS + 1]; Attempt a;  /* Domain 0 means none. */
byte ids_of[3], domains, newest, joins, grants, faults;
byte prepared = 2, open = NONE, spent_gen;        /* the operator's cluster directory */
byte last_token, retired; bit state_lost, wasted, aided;  /* only for the properties */
hidden short i, j;                                /* scratch, within one step */

#define QUORUM(n) (d[n].formed && TWO(d[n].alive & ~d[n].saved & d[n].voters))
#define SURVIVES(n) (d[n].formed && TWO(d[n].alive & d[n].voters))
#define RUNS(p) (!(d[s[p].dom].saved & s[p].id))
#define SERVES(n) (QUORUM(n) && !d[n].quarantine && !d[n].reverted)
#define MEMBER(p) (d[s[p].dom].formed && (d[s[p].dom].members & s[p].id))
#define VOTER(p) (QUORUM(s[p].dom) && (d[s[p].dom].voters & s[p].id))
#define UNREAD (newest == DOMAINS || !GRANTS)  /* Nothing depends on the bounds any more, so the search skips them. */
#define STORED(p) (UNREAD || (s[p].bound.dom == s[p].dom && s[p].bound.members == OF(s[p].dom, d[s[p].dom].members)))
#define ANY_OTHER(p, test) \
    (test((p + 1) % SLOTS) || test((p + 2) % SLOTS) || test((p + 3) % SLOTS) || test((p + 4) % SLOTS))

/* A list excludes an installation that was replaced, one that was abandoned, and the twin of the listed one. */
#define EXCLUDES(l, p) (p >= 2 && p != l.third && s[p].list.gen <= l.gen && ( \
    s[p].gen < s[l.third].gen || (s[l.third].gen < s[p].gen && s[p].gen < l.gen) || \
    (s[p].gen == s[l.third].gen && s[p].list.gen < s[p].gen)))

#define adopt(to, from) if :: from.gen > to.gen -> to.gen = from.gen; to.third = from.third :: else fi
#define set(to, n, m, k, b) to.busy = b; to.dom = n; to.members = OF(n, m); to.id = k; to.next = 0
#define KNOWS(p, n) (s[p].bound.dom == n || s[p].bound.next == n)

inline leave(p) {
    j = s[p].dom; d[j].alive = d[j].alive & ~s[p].id; d[j].saved = d[j].saved & ~s[p].id; s[p].dom = 0; s[p].id = 0;
    if  /* Forgetting what can no longer matter keeps the search small. */
    :: j && !d[j].alive && j != a.dom && SAVED_VOIDED && SAVED_COPY_DETECTED -> d[j].members = 0; d[j].voters = 0;
       d[j].token = 0; d[j].list.gen = 0; d[j].list.third = 2; d[j].quarantine = 0; d[j].inherited = 0;
       d[j].reverted = 0
    :: else -> skip
    fi
}
#define exit(p) s[p].promised = 0; a.abandoned = a.abandoned || (p == 0 && a.dom)
#define keep_stale(p, test) if :: test -> s[p].stale_dom = s[p].dom; s[p].stale_id = s[p].id :: else fi
inline restart(p) {
    keep_stale(p, !RUNS(p) && !SAVED_VOIDED);
    if :: s[p].dom && !KNOWS(p, s[p].dom) -> set(s[p].bound, 0, 0, 0, 0) :: else fi;  /* a newer record.json */
    exit(p); leave(p)
}
#define enter(p, n, k) leave(p); s[p].dom = n; s[p].id = k; d[n].alive = d[n].alive | k

/* --- Bootstrap: node-1 proposes, all promise, all record, and only then the domain exists.
 * The promises are one step, because they write nothing and each node repeats its checks before it records. */

#define THIRD s[0].list.third
#define ALL(test) (test(0) && test(1) && test(THIRD))
#define SAME_LIST(p) (s[p].list.gen == s[0].list.gen && s[p].list.third == THIRD)
#define IDLE(p) (!s[p].bound.busy)
#define HAS_PERMIT(p) (!s[p].dom && !PERMIT_USED_ONCE)
#define NAMED (s[0].bound.members | s[1].bound.members | s[THIRD].bound.members)
#define LINEAGES (s[0].bound.id | s[1].bound.id | s[THIRD].bound.id)
#define SETTLED (!s[0].bound.next -> s[0].bound.dom : (!s[1].bound.next -> s[1].bound.dom : s[THIRD].bound.dom))
#define FITS(p, n) (s[p].bound.dom && (s[p].bound.dom == n || s[p].bound.next))
#define AGREES(p, epoch) (FITS(p, epoch.dom) && !(s[p].bound.members & ~epoch.members))
#define SAME_DOMAIN(p) FITS(p, SETTLED)
#define ACCOUNTED(named, ids) (!((named) & ~(ids)) || !ALL_ACCOUNTED)
#define PROVEN (ALL(SAME_DOMAIN) && ACCOUNTED(NAMED, LINEAGES))
#define COUNTS(p) (MEMBER(p) && (!VOTERS_ONLY || (d[s[p].dom].voters & s[p].id)))
#define MAY_RECOVER (PROVEN && (COUNTS(0) + COUNTS(1) + COUNTS(THIRD) < 2 || !MAJORITY_REFUSED))

inline end_attempt() {
    for (i : 0 .. SLOTS - 1) { s[i].promised = 0 };
    a.cause = 0; a.abandoned = 0; a.wait = 0; a.dom = 0; a.recorded = 0; a.ids = 0; set(a.epoch, 0, 0, 0, 0)
}
inline record(p) {
    a.wait = a.wait || !AGREES(p, a.epoch) || (s[p].bound.busy && BOUND_AT_RECORD); a.ids = a.ids | s[p].bound.id;
    a.recorded = a.recorded | 1 << NAME(p); s[p].promised = 0; s[p].mark = MAX(s[p].mark, d[a.dom].token);
    enter(p, a.dom, 1 << NAME(p));
    if  /* Nothing reads the bounds after the last domain. */
    :: a.cause == RECOVERY && RECOVERY_ANNOUNCED && a.dom < DOMAINS ->
       s[p].bound.next = a.dom; s[p].bound.id = s[p].bound.id | OF(a.dom, s[p].id)
    :: else -> skip
    fi
}
inline propose(why) {
    end_attempt(); domains++; a.dom = domains; a.cause = why; a.epoch.dom = SETTLED; a.epoch.members = NAMED;
    aided = aided || why != RECOVERY || domains == DOMAINS;
    d[a.dom].members = 7; d[a.dom].voters = 7; adopt(d[a.dom].list, s[0].list);
    j = MAX(s[0].mark, s[1].mark); j = MAX(j, s[THIRD].mark);
    d[a.dom].token = (state_lost && CLOCK_OR_STATE -> MAX(j, last_token) : j);  /* The clock helps only if it must. */
    d[a.dom].token = d[a.dom].token + (why == DISCARD);  /* --first-token leaves the old leader room to grant. */
    a.wait = !BOUND_AT_RECORD && !ALL(IDLE);
    s[1].promised = 1; s[THIRD].promised = 1; record(0)
}
/* What the operator confirms with `form`: no old process runs, except on the nodes that take part, and the hosts that
 * were given up stay off. A replaced node-3 may still resume, to show that one such host does no harm. */
inline stop_unseen_processes() {
    for (i : 1 .. DOMAINS) { d[i].alive = (OLD_HOSTS_STAY_OFF -> 0 : d[i].saved) };
    for (i : 0 .. SLOTS - 1) { d[s[i].dom].alive = d[s[i].dom].alive | s[i].id };
    for (i : 1 .. DOMAINS) { d[i].saved = d[i].saved & d[i].alive };
    for (i : 2 .. SLOTS - 1) { if :: i != THIRD && RUNS(i) -> restart(i) :: else fi }
}
#define form(why) if :: OPERATOR_CHECKS -> stop_unseen_processes() :: else fi; propose(why)

active proctype proposer() {
    d_step {  /* The search starts in a healthy first domain. */
        domains = 1; d[1].formed = 1; d[1].members = 7; d[1].voters = 7;
        for (i : 0 .. 2) { ids_of[i] = 1 << i; enter(i, 1, 1 << i); set(s[i].bound, 1, 7, 1 << i, 0) };
        newest = 1
    };
#define CAN_PROPOSE (domains < DOMAINS && ALL(SAME_LIST) && ALL(RUNS))
end: do
    :: d_step { CAN_PROPOSE && ALL(HAS_PERMIT) -> propose(PERMIT) }
    :: d_step { CAN_PROPOSE && MAY_RECOVER -> wasted = RESUMES && SURVIVES(newest); propose(RECOVERY) }
    :: d_step { CAN_PROPOSE -> form(OPERATOR) }
    :: d_step { CAN_PROPOSE && RESUMES && QUORUM(newest) -> form(DISCARD) }
    :: d_step { a.recorded == 7 && !a.abandoned -> newest = a.dom; d[newest].formed = 1;
                d[newest].quarantine = a.cause != PERMIT && (a.wait || !ACCOUNTED(a.epoch.members, a.ids));
                if :: UNREAD -> for (i : 0 .. SLOTS - 1) { set(s[i].bound, 0, 0, 0, 0); s[i].mark = 0 }; skip :: else fi;
                end_attempt() }
    od
}

active [SLOTS] proctype node() {
    byte me = _pid - 1;
#define home d[s[me].dom]
#define LEADS(q) (s[q].dom == s[me].dom && VOTER(q) && RUNS(q) && (STORED(q) || !EPOCH_BEFORE_PROMOTION))
#define MAY_EXIT (!(a.dom == DOMAINS && (me == 0 || s[me].promised)))  /* Otherwise the last bootstrap is doomed. */
    newest;  /* Wait for the first domain. */
end: do
    /* The process crashes or its saved state is discarded, and the next process starts empty. */
    :: d_step { (s[me].dom || s[me].promised) && MAY_EXIT -> restart(me) }
    /* A member stops cleanly, and its next process resumes. In the last domain, that is the same as a delay. */
    :: d_step { RESUMES && MEMBER(me) && RUNS(me) && MAY_EXIT && newest < DOMAINS ->
                exit(me); home.saved = home.saved | s[me].id; keep_stale(me, !SAVED_COPY_DETECTED) }
    :: d_step { !RUNS(me) -> home.saved = home.saved & ~s[me].id;
                s[me].bound.busy = s[me].bound.busy && BOUND_COVERS_RESUMED }
    /* A stopped member's volume moves to another host. That changes nothing if a clean stop proves the exit. */
    :: d_step { !RUNS(me) && !CLEAN_STOP_TRUSTED -> restart(me); set(s[me].bound, 0, 0, 0, 0) }
    :: d_step { s[me].stale_dom && !s[me].dom && !s[me].promised ->
                enter(me, s[me].stale_dom, s[me].stale_id); s[me].stale_dom = 0; s[me].stale_id = 0 }
    /* An acceptor records the initial state, and leaves its old domain for good. */
    :: d_step { s[me].promised && SAME_LIST(me) && s[me].list.gen == d[a.dom].list.gen &&
                (a.cause != RECOVERY || AGREES(me, a.epoch)) && (s[me].mark <= d[a.dom].token || !MARK_CHECKED_AGAIN) ->
                record(me) }

    /* A member writes its bound. */
    :: d_step { MEMBER(me) && RUNS(me) && !STORED(me) ->
                j = (s[me].bound.dom == s[me].dom || (KNOWS(me, s[me].dom) && LINEAGE_SPANS) -> s[me].bound.id : 0);
                j = j | OF(s[me].dom, s[me].id);
                set(s[me].bound, s[me].dom, home.members, j,
                    (s[me].bound.dom == s[me].dom && s[me].bound.busy) ||
                    (home.inherited && BOUND_COVERS_REMOVED) || (home.quarantine && BOUND_COVERS_QUARANTINE)) }

    /* A leader grants a lock. Its quorum includes node-1 or node-2, whose mark keeps up within the margin. */
    :: d_step { VOTER(me) && RUNS(me) && SERVES(s[me].dom) && s[me].bound.dom == s[me].dom && grants < GRANTS &&
                !UNREAD ->
                grants++; home.token++; last_token = home.token; home.lease = 1;
                s[me].bound.busy = s[me].bound.busy || BOUND_BEFORE_GRANT;
                j = (me < 2 -> me : (s[0].dom == s[me].dom && VOTER(0) && RUNS(0) -> 0 : 1));
                if :: MARK_BEFORE_GRANT -> s[me].mark = home.token; s[j].mark = home.token :: else fi }

    /* A restarted or new process joins as a learner, and then replaces its node's voter. */
    :: d_step { me <= prepared && !MEMBER(me) && !s[me].promised && (!a.dom || s[me].dom != a.dom) && QUORUM(newest) &&
                !EXCLUDES(d[newest].list, me) && joins < JOINS ->
                enter(me, newest, 8 << joins); joins++; ids_of[NAME(me)] = ids_of[NAME(me)] | s[me].id;
                home.members = home.voters | s[me].id; s[me].mark = MAX(s[me].mark, home.token);
                if
                :: KNOWS(me, newest) && EPOCH_CARRIED ->
                   s[me].bound.id = s[me].bound.id | OF(newest, s[me].id) * JOIN_ANNOUNCED;
                   s[me].bound.busy = s[me].bound.busy && BOUND_CARRIED
                :: else -> set(s[me].bound, 0, 0, 0, 0)
                fi }
    :: d_step { MEMBER(me) && !VOTER(me) && ANY_OTHER(me, LEADS) && !EXCLUDES(home.list, me) ->
                home.voters = home.voters & ~ids_of[NAME(me)] | s[me].id; home.members = home.voters;
                home.inherited = home.lease;
                if
                :: me >= 2 && me != home.list.third ->
                   home.list.gen = MAX(home.list.gen + 1, s[me].gen); home.list.third = me
                :: else
                fi }

    /* Node lists spread from the log to the members, between linked nodes, and from a leader to its log. */
    :: d_step { MEMBER(me) && home.list.gen > s[me].list.gen && !EXCLUDES(home.list, me) -> adopt(s[me].list, home.list) }
    :: d_step { s[me].list.gen > s[0].list.gen -> adopt(s[0].list, s[me].list) }
    :: d_step { s[0].list.gen > s[me].list.gen && !EXCLUDES(s[0].list, me) -> adopt(s[me].list, s[0].list) }
    :: d_step { VOTER(me) && s[me].list.gen > home.list.gen -> adopt(home.list, s[me].list) }

    /* Faults: the directory is lost or restored, or its volume moves to another host while the process runs on. For a
     * stopped member, the second step gives up its host with the saved state, and puts a new directory in its place.
     * A clone of the stopped volume would keep its bound, because no node can tell it from the original. */
    :: d_step { !s[me].dom && !s[me].promised && me <= prepared && faults < FAULTS && !UNREAD ->
                faults++; state_lost = 1; s[me].mark = 0;
                if :: RESTORE_DETECTED -> set(s[me].bound, 0, 0, 0, 0) :: else -> s[me].bound.busy = 0 fi }
    :: d_step { MEMBER(me) && faults < FAULTS && !UNREAD -> faults++;
                if :: (RUNS(me) -> HOST_CHECKED : NO_CLONES) -> set(s[me].bound, 0, 0, 0, 0) :: else fi;
                s[me].id = 0; restart(me) }  /* The old id stays in `alive`. */
    od
}

/* --- The operator replaces node-3, changes their mind, and may lose the cluster directory. */

#define now d[newest].list
#define KEPT(p) (s[p].list.gen == now.gen && s[p].list.third == now.third)

inline prepare() { prepared++; open = prepared; s[open].gen = j; spent_gen = j * GENERATION_SPENT }

active proctype operator() {
    newest;  /* Wait for the first domain. */
end: do
    :: d_step { open == NONE && prepared < SLOTS - 1 && QUORUM(newest) ->  /* node replace */
                j = MAX(now.gen, spent_gen) + 1; prepare(); s[open].list.gen = now.gen; s[open].list.third = now.third }
    :: d_step { open != NONE && QUORUM(newest) && now.third != open && now.gen <= s[open].gen ->  /* --undo */
                now.gen = s[open].gen + 1 }
    :: d_step { prepared < SLOTS - 1 && domains < DOMAINS ->  /* --form; the files follow as lists spread */
                j = MAX(s[0].list.gen, s[1].list.gen); j = MAX(j + 1, spent_gen) + 2;
                prepare(); s[open].list.gen = j; s[open].list.third = open;
                if  /* If nodes can resume, the old domain may outlive the command. */
                :: !RESUMES -> for (i : 2 .. SLOTS - 1) { restart(i) }; restart(0); restart(1)
                :: else -> skip
                fi }
    /* The directory is lost or outdated. The next generation comes from the clock, which has passed the spent one. */
    :: d_step { open != NONE && FAULTS -> open = NONE; spent_gen = spent_gen * CLOCK_ADVANCES }
    /* The command reports success. From now on, the installations that it has ruled out are retired. */
    :: d_step { open != NONE && QUORUM(newest) && (KEPT(0) || KEPT(1) || !LIST_STORED) &&
                (now.third == open -> VOTER(open) : now.gen > s[open].gen && !VOTER(open)) ->
                retired = retired | (now.third == open -> (1 << open) - 4 : 1 << open); open = NONE }

    /* All disks return to a cold snapshot from before the grants. The next leader raises the token to the clock. */
    :: d_step { FAULTS && !faults && domains == 1 && d[1].saved == 7 && d[1].members == 7 && grants && !d[1].lease ->
                faults = FAULTS; state_lost = 1; for (i : 0 .. 2) { s[i].mark = 0 };
                d[1].token = 0; d[1].reverted = TOKENS_RAISED }
    :: d_step { d[1].reverted && QUORUM(1) -> d[1].token = last_token * CLOCK_OR_STATE; d[1].reverted = 0 }
    /* The same snapshot has expired, so no node resumes. It was taken between two leases of the same length. */
    :: d_step { FAULTS && domains == 1 && d[1].saved == 7 && d[1].members == 7 && !faults ->
                for (i : 0 .. 2) { restart(i); s[i].bound.busy = s[i].bound.busy && RECENT_LEASE_COUNTS }; skip }

    /* One tick: every lease expires, and so does every wait that has begun. */
    :: d_step { for (i : 1 .. DOMAINS) { d[i].lease = 0; d[i].inherited = 0; d[i].quarantine = 0 };
                for (i : 0 .. SLOTS - 1) { s[i].bound.busy = 0 }; skip }
    od
}

/* --- The properties hold in every state. A failed assertion prints its text, so each one is a name. */

#define ANY_EARLIER(test) ((newest > 1 && test(1)) || (newest > 2 && test(2)))
#define LEASE(n) d[n].lease
#define RETIRED_VOTES(p) ((retired & 1 << (p)) && VOTER(p))

active proctype properties() {
    bit TWO_DOMAINS_GRANT, TOKENS_FALL, RETIRED_NODE_VOTES, RECOVERY_DISCARDS_LOCKS, NEEDS_OPERATOR;
end: if
    :: ANY_EARLIER(SURVIVES) || (SERVES(newest) && ANY_EARLIER(LEASE)) -> assert(TWO_DOMAINS_GRANT)
    :: SERVES(newest) && d[newest].token < last_token -> assert(TOKENS_FALL)
    :: ANY_OTHER(0, RETIRED_VOTES) -> assert(RETIRED_NODE_VOTES)
    :: newest && !aided && !faults && prepared == 2 && ALL(RUNS) && !SURVIVES(newest) && !MAY_RECOVER -> assert(NEEDS_OPERATOR)
    :: wasted -> assert(RECOVERY_DISCARDS_LOCKS)
    fi
}
