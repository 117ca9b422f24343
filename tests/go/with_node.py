"""Run a command beside a temporary node, whose `client.toml` it finds in `TICKETING_TEST_CONFIG`."""

import os
import subprocess
import sys

from ticketing.testing import TemporaryNode

if __name__ == "__main__":
    with TemporaryNode() as node:
        sys.exit(subprocess.call(sys.argv[1:], env=os.environ | {"TICKETING_TEST_CONFIG": str(node.config)}))
