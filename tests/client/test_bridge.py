from tests.client.support.threaded_server import ThreadedServer as Serving

__all__ = ["Serving"]
