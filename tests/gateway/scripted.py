"""A stand-in for two gateways, which fails as a test tells it to."""

import asyncio
import contextlib

from aiohttp import web

GRANT = {"key": "stock/42", "token": "7", "domain": "d", "valid_ms": 29_000}


class Script:
    def __init__(self):
        self.addresses = []
        self.faults = []
        """What the next requests get instead of `GRANT`: a status, `close` or `silence`."""
        self.requests = []
        """The operation, the body and the gateway's port of each request."""

    async def __call__(self, request):
        if request.path == "/readyz":
            return web.Response()
        port = request.transport.get_extra_info("sockname")[1]
        self.requests.append((request.path.removeprefix("/v1/"), await request.text(), port))
        match self.faults.pop(0) if self.faults else None:
            case "close":
                request.transport.close()
            case "silence":
                await asyncio.Event().wait()
            case int(status):
                return web.Response(status=status, text="<h1>It failed</h1>")
        return web.json_response(GRANT)


@contextlib.asynccontextmanager
async def scripted_gateways(tls=None):
    script = Script()
    runner = web.ServerRunner(web.Server(script, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    try:
        for _ in range(2):
            await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        script.addresses = [f"{host}:{port}" for host, port in runner.addresses]
        yield script
    finally:
        await runner.cleanup()
