"""Exit codes and JSON keys of the inspection commands."""

from tests.cli.inspect.forming import forms, waiting
from tests.cli.scenarios import Scenarios
from tests.support.fake_admin import Reply, error, lock, member, node_status

scenario = Scenarios(
    {
        "form": {"domain", "first_token", "serves_in_s"},
        "locks list": {"locks", "more"},
        "locks show": {"key", "lock", "waiters", "waiting"},
        "locks history": {"events", "since_ms"},
        "locks revoke": {"key", "revoked", "token"},
        "status": {"domain", "faults", "leader", "nodes", "redundancy", "served", "warnings"},
        "clients": {"clients", "more"},
        "events": {"time_ms", "node", "kind", "message"},
        "top": {"format"},
        "node list": {"changes", "domain", "highest_node_id", "leader", "nodes", "redundancy", "served"},
        "clock": {"delta_ms", "faults", "gate", "leader", "nodes", "notices"},
    }
)
scenario.needs_admin_api("form", "--yes")
scenario.needs_admin_api("locks list")
scenario.needs_admin_api("locks history")
scenario.needs_admin_api("locks show", "k")
scenario.needs_admin_api("locks revoke", "k", "1883295816089600", "--reason", "r", "--yes")
scenario.needs_admin_api("clients")
scenario.needs_admin_api("events", "--follow")
scenario.needs_admin_api("status")
scenario.needs_admin_api("top", "--once")
scenario.needs_admin_api("node list")
scenario.needs_admin_api("clock")


TOKEN = "1883295816089600"


@scenario("form", 0)
def _(s):
    forms(s.admin, serves_in_s=0)
    return ["--yes"]


@scenario("form", 1)
def _(s):
    return ["--yes"]  # The cluster is already serving.


@scenario("form", 2)
def _(s):
    s.admin.statuses(waiting(1), waiting(2), waiting(3))
    return ["--first-token", "x"]


@scenario("locks list", 0)
def _(s):
    s.admin.on("GET", "/v1/locks", {"locks": [lock("k")], "next": None})
    return []


@scenario("locks list", 1)
def _(s):
    s.admin.on("GET", "/v1/locks", error(403, "no_admin_token", "this node has no admin token"))
    return []


@scenario("locks list", 2)
def _(s):
    return ["--sort", "colour"]


@scenario("locks history", 0)
def _(s):
    s.admin.on("GET", "/v1/history", {"events": [{"what": "expired", "key": "k"}], "since_ms": 1})
    return []


@scenario("clients", 1)
@scenario("locks history", 1)
def _(s):
    return []  # The nodes answer with an error.


def _held(s, reply: Reply):
    held = {"lock": lock("k", int(TOKEN), remotes=["10.0.0.9"]), "waiters": [], "waiting": 0, "next": None}
    s.admin.on("GET", "/v1/locks/k", held)
    s.admin.on("POST", "/v1/locks/k/revoke", reply)
    return ["k", TOKEN, "--reason", "r", "--yes"]


@scenario("locks show", 0)
def _(s):
    return _held(s, {})[:1]


@scenario("locks show", 1)
def _(s):
    s.admin.on("GET", "/v1/locks/k", error(500, "internal", "the node could not answer"))
    return ["k"]


@scenario("locks show", 2)
@scenario("locks revoke", 2)
def _(s):
    return ["a b"]


@scenario("locks show", 10)
def _(s):
    s.admin.on("GET", "/v1/locks/k", {"lock": None, "waiters": [], "waiting": 0, "next": None})
    return ["k"]


@scenario("locks revoke", 0)
def _(s):
    return _held(s, {"revoked": True})


@scenario("locks revoke", 1)
def _(s):
    return _held(s, error(409, "id_used", "another command had that id"))


@scenario("locks revoke", 5)
def _(s):
    s.patch.setattr(
        "ticketing.operate.api_client.leader.RETRY_S", 3600
    )  # No time is left for a second round.
    return _held(s, error(503, "indeterminate", "the leader changed"))


@scenario("locks revoke", 10)
def _(s):
    return _held(s, {"revoked": False})


@scenario("status", 0)
@scenario("node list", 0)
@scenario("clock", 0)
def _(s):
    members = {"members": [member(n) for n in (1, 2, 3)], "changes": [], "highest_node_id": "4"}
    s.admin.on("GET", "/v1/members", members)
    return []


@scenario("top", 0)
def _(s):
    s.admin.on("GET", "/v1/locks", {"locks": [lock("k")], "next": None})
    return ["--once"]


@scenario("status", 2)
@scenario("node list", 2)
@scenario("clock", 2)
@scenario("top", 2)
def _(s):
    return ["--admin-config", str(s.folder / "nowhere.toml"), "--config", str(s.folder / "nowhere.toml")]


@scenario("status", 9)
@scenario("clock", 9)
def _(s):
    leader = node_status(1)
    leader["clock"]["gate"] = "closed"
    s.admin.statuses(leader, node_status(2), node_status(3))
    return ["--check"]


test_exit_code = scenario.as_test()
