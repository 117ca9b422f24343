"""Run a command beside a temporary node, whose `client.toml` it finds in `TICKETING_TEST_CONFIG`."""

import os
import subprocess
import sys
from pathlib import Path

from ticketing.testing import TemporaryNode

if __name__ == "__main__":
    with TemporaryNode() as node:
        # The tests of the test helpers also start nodes, with this environment's `ticketing` command.
        path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
        variables = {"TICKETING_TEST_CONFIG": str(node.config), "PATH": path}
        sys.exit(subprocess.call(sys.argv[1:], env=os.environ | variables))
