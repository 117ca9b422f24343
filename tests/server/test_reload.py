"""A reload that the node cannot run with changes nothing."""

from msgspec.structs import replace

from tests.server.scripted import scripted_server


def test_a_member_refuses_the_files_of_a_standalone_node(on_loop, tmp_path, monkeypatch):
    async def scenario():
        async with scripted_server(tmp_path) as server:
            before = server.service.settings
            alone = replace(before.node, standalone=True, peer_secrets=(), client_tokens=("other",))
            monkeypatch.setattr(server.service, "_load", lambda: replace(before, node=alone))
            assert "no peer secret" in await server.service.reload()
            assert server.service.settings == before

    on_loop(scenario())
