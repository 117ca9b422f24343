"""Check what the disks would allow a majority to do, at any moment and whether or not it happens."""

from itertools import combinations

import msgspec

from tests.sim.world import S, Violation
from ticketing.server.node import incarnation as features
from ticketing.server.node.state.initial import TOKEN_MARGIN
from ticketing.server.node.state_files import FLOOR


def able_groups(machines):
    """Yield each smallest group of machines that could recover, with its covers. The first is the newest."""
    stored = {machine: found for machine in machines if (found := machine.disk.cover())}
    for base in {each.cover.version: each.cover for each in stored.values()}.values():
        able = [
            machine
            for machine, each in stored.items()
            if base.roster.get(machine.spec.name) == each.directory and each.cover.version <= base.version
        ]
        for group in combinations(able, len(base.roster) // 2 + 1):
            yield group, [base, *(stored[machine].cover for machine in group)]


def check_covers(machines, leader) -> None:
    """Check every group against the state of the newest domain's leader."""
    state, raft, now_ns = leader.node.state, leader.node.raft, leader.clock.elapsed_ns()
    if state.applied_term != raft.term:
        return
    longest_ns = state.table.last_expiry_ns() - now_ns
    voters = {features.directory_of(voter.incarnation) for voter in raft.committed_configuration.voters}
    all_keep_covers = all(features.directory_of(each.incarnation) for each in state.members.records)
    for group, covers in able_groups(machines):
        if covers[0].version[:2] > (state.domain.first_token, raft.term):
            continue  # This leader has been deposed.
        detail = f"{[machine.name for machine in group]} could recover from {covers} beside {leader.name}"
        if set(covers[0].roster.values()) != voters or not all_keep_covers:
            raise Violation("only the voters can recover", detail)
        if max(cover.lease_s for cover in covers) * S < longest_ns:
            raise Violation("a majority covers every lease", detail)
        marks = [int(msgspec.json.decode(machine.disk.files[FLOOR])["mark"]) for machine in group]
        if max(*marks, *(cover.mark for cover in covers)) + TOKEN_MARGIN < state.table.next_token:
            raise Violation("a majority covers every fencing token", detail)
