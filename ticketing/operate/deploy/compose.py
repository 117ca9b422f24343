"""A Docker Compose project that runs every node from its directory."""

import json
import os
import re
from pathlib import Path

from ticketing.common.inputs.addresses import is_loopback, is_name, parse_address
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import is_file
from ticketing.operate.config.load import LoadedNode, files_by_key
from ticketing.operate.deploy.cluster import DeployedCluster
from ticketing.operate.deploy.files import Files, render

PROJECT_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")


def last_image(out: Path) -> str:
    """Return the image of the project in `out`, so that a replacement or a resize does not change it."""
    return _last_value(out, "  image") or "ticketing:local"


def last_project(out: Path) -> str:
    """Return the name of the project in `out`, by which Compose finds its containers and applications its network."""
    return _last_value(out, "name") or "ticketing"


def _last_value(out: Path, key: str) -> str:
    file = out / "compose.yaml"
    text = read_bytes(file).decode(errors="replace") if is_file(file) else ""
    found = re.search(rf"""^{key}: ["']?([^"'\s]+)""", text, re.MULTILINE)
    return found[1].replace("$$", "$") if found else ""


def compose_files(cluster: DeployedCluster, image: str, project: str, out: Path) -> Files:
    """Return the files for the directory `out`.

    Containers run as the cluster directory's owner, who alone can read the secrets. Paths are relative, so the
    result is the same when this runs in the `cli` container.
    """
    services = ""
    taken: set[str] = set()
    for spec in cluster.specs:
        hosts = {parse_address(address).host for address in (spec.client, spec.peer, spec.admin) if address}
        if hosts & taken or any(is_loopback(host) or not is_name(host) for host in hosts):
            options = " ".join(f"--host {name}" for name in cluster.nodes)
            raise config_error(
                "Compose needs a separate host name for each node; create the cluster with"
                f" `ticketing init --nodes {len(cluster.nodes)} {options}`",
                file=cluster.path,
            )
        taken |= hosts
        node = cluster.nodes[spec.name]
        _require_relative_paths(node)
        services += render(
            "compose-node.yaml",
            name=spec.name,
            hosts=_quote(sorted(hosts)),
            directory=_source(node.file.parent, out),
            mounts="".join(map(_mount, sorted({str(Path(path).parent) for path in _agent_files(node)}))),
            ready_url=_quote(f"{'https' if node.settings.tls else 'http'}://{spec.admin}/readyz?voter=true"),
        )
    owner = cluster.path.stat()
    text = render(
        "compose.yaml",
        project=project,
        image=_quote(image),
        user=f"{owner.st_uid}:{owner.st_gid}",
        directory=_source(cluster.path, out),
        nodes=services,
        grace_s=cluster.stop_timeout_s,
    )
    script = render("compose-rollout.sh", nodes=" ".join(cluster.nodes))
    return {"compose.yaml": text, "rollout.sh": script}


def _source(directory: Path, out: Path) -> str:
    return _quote(f"./{os.path.relpath(directory.resolve(), out.resolve())}")


def _agent_files(node: LoadedNode) -> list[str]:
    return [path for path in node.pair if Path(path).is_absolute()] if node.external_certificate else []


def _mount(folder: str) -> str:
    """A mount of a single file would keep showing the old one after the agent has renamed a new one over it."""
    return f"\n      - {{type: bind, source: {_quote(folder)}, target: {_quote(folder)}, read_only: true}}"


def _require_relative_paths(node: LoadedNode) -> None:
    for path in (node.model.node.state, *files_by_key(node.model).values()):
        if path not in _agent_files(node) and os.path.normpath(path).startswith(("/", "../")):
            raise config_error(
                f"a container cannot see {path}; use a relative path inside the node's directory",
                file=node.file,
            )


def _quote(value: object) -> str:
    """Return a YAML value that Compose will not interpolate."""
    return json.dumps(value, ensure_ascii=False).replace("$", "$$")
