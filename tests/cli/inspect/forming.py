"""Fake admin APIs of nodes that wait for `form`."""

from tests.support.fake_admin import FakeAdmin, Reply, Request, node_status

NEW = "1983295816089600.00112233445566ff"


def waiting(number: int, **more: object) -> dict[str, object]:
    own = node_status(number, leads=0, domain=None, role="waiting", raft=None, locks=None)
    own["membership"] = {"state": "", "waiting_for": ["node-3: is not connected"]}
    return own | more


def forms(fake_admin: FakeAdmin, *, serves_in_s: float) -> None:
    left = [7]

    def status(request: Request) -> Reply:
        left[0] -= 1
        number = int(request.place[-1])
        if left[0] > 0:
            return waiting(number)
        return node_status(
            number, domain=NEW, serving=not serves_in_s and number == 1, serves_in_s=serves_in_s
        )

    def begin(_request: Request) -> Reply:
        for n in (1, 2, 3):
            fake_admin.on("GET", "/v1/status", status, f"node-{n}")
        return {"accepted": True}

    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    fake_admin.on("POST", "/v1/form", begin)
