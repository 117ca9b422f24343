"""The diagnosis follows a real cluster from its first start through quorum loss and recovery."""

import json

from tests.support.cluster import run_ticketing
from ticketing.operate.api_client.client import AdminAccess, fetch_statuses, statuses_of
from ticketing.operate.polling import attempts
from ticketing.protocol.reports.diagnosis import diagnose


async def test_every_node_reaches_the_same_diagnosis(make_cluster):
    cluster = make_cluster()
    first, *others = cluster.nodes

    def expect(state, nodes):
        access = AdminAccess(tuple((node.folder.name, node.admin) for node in nodes), first.admin_token)
        for _ in attempts(30):
            statuses = statuses_of(fetch_statuses(access))
            found = [diagnose(statuses).state, *(diagnose([status]).state for status in statuses)]
            if found == [state] * (1 + len(nodes)):
                return
        raise AssertionError(f"expected {state}, found {found}")

    def run(command):
        return json.loads(
            run_ticketing(*command.split(), "-o", "json", folder=cluster.folder, within_s=60).out
        )

    first.start()
    expect("waiting_for_nodes", [first])
    for node in others:
        node.start()
    expect("serving", cluster.nodes)
    old_token = int(run("acquire seat --wait 10 --lease 200")["token"])

    for node in others:
        await node.pause()
    expect("majority_unreachable", [first])
    for node in others:
        node.kill()
    expect("majority_lost", [first])
    for node in others:
        node.start()
    expect("majority_lost", cluster.nodes)
    first.kill()
    first.start()
    expect("majority_lost", cluster.nodes)
    assert run("status")["diagnosis"] == run("top")["cluster"]["diagnosis"]

    formed = run("form --yes")
    assert 0 < formed["serves_in_s"] < 210, "the wait is the rest of the lease, not the 250 s maximum"
    expect("waiting_for_leases", cluster.nodes)
    assert run("form --first --yes") == formed | {"serves_in_s": 0}
    assert int(run("acquire seat --wait 10")["token"]) > old_token
