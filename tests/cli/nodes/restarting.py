"""Fake admin APIs of nodes that transfer leadership, stop and rejoin."""

from typing import Any

import pytest

from tests.support.fake_admin import FakeAdmin, Reply, Request, node_status


def transfers_to(fake_admin: FakeAdmin, to: int) -> Any:
    def transfer(_request: Request) -> Reply:
        fake_admin.statuses(*(node_status(n, leads=to) for n in (1, 2, 3)))
        return {"accepted": True}

    return transfer


class RestartingNodes:
    """Nodes that rejoin with a new id as soon as they stop. node-1 is the first leader."""

    def __init__(self, fake_admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
        self.fake_admin = fake_admin
        self.order: list[str] = []
        self.leader = 1
        self.ids = {1: 1, 2: 2, 3: 3}
        monkeypatch.setattr("ticketing.cli.commands.node.stop.wait_until_gone", self._gone)
        fake_admin.on("POST", "/v1/leave", {"leave": True})
        fake_admin.on("POST", "/v1/transfer", self._transfer)
        fake_admin.on("GET", "/v1/can-stop", {"can_stop": True, "reason": None})

    def _transfer(self, _request: Request) -> Reply:
        self.order.append("transfer")
        self.leader = 2
        self._publish()
        return {"accepted": True}

    def _gone(self, _access: object, name: str, *_: object) -> None:
        self.order.append(name)
        number = int(name[-1])
        self.ids[number] += 10
        self._publish()

    def _publish(self) -> None:
        self.fake_admin.statuses(
            *(
                node_status(n, leads=self.leader, node_id=str(self.ids[n]), incarnation=str(self.ids[n]))
                for n in (1, 2, 3)
            )
        )
