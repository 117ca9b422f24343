"""The systemd unit and its install script."""

from __future__ import annotations

import re

from ticketing.advice import cmd
from ticketing.deploy.cluster import DeployedCluster
from ticketing.deploy.files import Files, render
from ticketing.inputs.problems import config_error

UNIT = "ticketing@.service"
HIDDEN_FOLDERS = ("/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/")  # noqa: S108
"""What ProtectHome= and PrivateTmp= keep from the node."""
_TEMPLATE_PROGRAM = "/usr/local/bin/ticketing"


def systemd_files(cluster: DeployedCluster, program: str) -> Files:
    """Return the files for hosts on which the `ticketing` command is at the path `program`."""
    if not re.fullmatch(r"/[\w./+-]+", program):
        raise config_error("must be an absolute path without spaces or special characters", key="--program")
    if program.startswith(("/home/", "/root/")):
        raise config_error("the unit hides home directories; install under /opt or /usr", key="--program")
    for node in cluster.nodes.values():
        for path in node.pair if node.external_certificate else ():
            if path.startswith(HIDDEN_FOLDERS):
                move = cmd.CERT_USE_EXTERNAL(cert_file="PATH", key_file="PATH")
                raise config_error(
                    f"the node could not read {path}, because the unit hides home and temporary directories",
                    file=node.file,
                    hint="let the agent write under /etc, and run " + move,
                )
    # The template has no placeholders, so that it is also a valid unit as it stands.
    unit = render(UNIT).replace(_TEMPLATE_PROGRAM, program)
    return {
        UNIT: unit.replace("TimeoutStopSec=60", f"TimeoutStopSec={cluster.stop_timeout_s}"),
        "install.sh": render("install.sh", program=program),
    }
