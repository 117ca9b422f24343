"""The Python samples of the guide to moving. Each other language's package tests run its own sample."""

import shutil

import pytest
import redis

from tests.support.needs import missing
from tests.support.runbook import examples
from tests.support.waiting import until_sync
from ticketing import LockTimeout

pytestmark = pytest.mark.process


@pytest.mark.parametrize("library", ["redis-py", "kazoo"])
def test_a_sample_prints_what_the_page_says(apps, library):
    page = f"docs/guides/moving/{library}.md"
    (source,), (output,) = (examples(page, language=kind) for kind in ("python", "text"))
    assert apps.python("-c", source) == output


def test_the_version_with_both_locks_excludes_both_neighbours(apps, rival):
    if not shutil.which("redis-server"):
        missing("Redis is not installed (Debian: apt-get install redis-server)")
    apps.start("redis-server", "--port", "0", "--unixsocket", "socket", "--save", "")
    until_sync((apps.folder / "socket").exists, "Redis listens")
    with redis.Redis(unix_socket_path=str(apps.folder / "socket")) as old:
        names, held = {"r": old, "broker": rival}, []
        exec(examples("docs/guides/moving/cut-over.md")[0], names)
        names["book"](1, lambda _: held.extend([old.lock("seat:1").locked(), rival.mutex("seat:1").locked()]))
        with old.lock("seat:1"), pytest.raises(redis.exceptions.LockError):
            names["book"](1, held.append)
        with rival.mutex("seat:1"), pytest.raises(LockTimeout):
            names["book"]("01", held.append)
        assert held == [True, True]
        assert not old.lock("seat:1").locked()
