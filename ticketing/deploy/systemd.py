"""The systemd unit and its install script."""

from __future__ import annotations

import re

from ticketing.deploy.cluster import DeployedCluster
from ticketing.deploy.files import Files, render
from ticketing.inputs.problems import config_error

UNIT = "ticketing@.service"
_TEMPLATE_PROGRAM = "/usr/local/bin/ticketing"


def systemd_files(cluster: DeployedCluster, program: str) -> Files:
    """Return the files for hosts on which the `ticketing` command is at the path `program`."""
    if not re.fullmatch(r"/[\w./+-]+", program):
        raise config_error("must be an absolute path without spaces or special characters", key="--program")
    if program.startswith(("/home/", "/root/")):
        raise config_error("the unit hides home directories; install under /opt or /usr", key="--program")
    # The template has no placeholders, so that it is also a valid unit as it stands.
    unit = render(UNIT).replace(_TEMPLATE_PROGRAM, program)
    return {
        UNIT: unit.replace("TimeoutStopSec=60", f"TimeoutStopSec={cluster.stop_timeout_s}"),
        "install.sh": render("install.sh", program=program),
    }
