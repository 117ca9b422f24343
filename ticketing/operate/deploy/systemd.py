"""The systemd unit and its install script."""

import re
from pathlib import Path

from ticketing.common.advice import cmd
from ticketing.common.inputs.files import read_text
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.operate.deploy.cluster import DeployedCluster
from ticketing.operate.deploy.files import Files, render

UNIT = "ticketing@.service"
HIDDEN_FOLDERS = ("/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/")  # noqa: S108
"""What ProtectHome= and PrivateTmp= keep from the node."""
_TEMPLATE_PROGRAM = "/usr/local/bin/ticketing"
_FINAL_EXITS = """\
# 2: invalid configuration. 12: another process has replaced this node.
RestartPreventExitStatus=2 12
"""
_FINAL_EXITS_WITH_AGENT = """\
# 12: another process has replaced this node.
# 2 (invalid configuration) is not final, because the host's agent may not have written the certificate yet.
RestartPreventExitStatus=12
"""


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
    if any(node.external_certificate for node in cluster.nodes.values()):
        unit = unit.replace(_FINAL_EXITS, _FINAL_EXITS_WITH_AGENT)
    return {
        UNIT: unit.replace("TimeoutStopSec=60", f"TimeoutStopSec={cluster.stop_timeout_s}"),
        "install.sh": render("install.sh", program=program),
    }


def has_unit_that_gives_up(cluster: Path) -> bool:
    """Whether the unit in this cluster directory leaves a node down whose certificate is missing at its start."""
    try:
        unit = read_text(cluster / "deploy" / "systemd" / UNIT)
    except ConfigError:
        return False
    return re.search(r"(?m)^RestartPreventExitStatus=.*\b2\b", unit) is not None
