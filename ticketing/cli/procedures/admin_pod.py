"""The main process of the Helm chart's admin pod.

It applies the chart's values to the cluster directory once, and then idles, so that operators can run commands
beside that directory. Changed values restart the pod.
"""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NoReturn

import msgspec

from ticketing.admin.client import diagnose_replies, fetch_statuses
from ticketing.admin.diagnosis import ClusterState
from ticketing.admin.errors import AdminError
from ticketing.certificates import NodeCertificate
from ticketing.cli.credentials import named
from ticketing.cli.credentials.delivery import delivery_for
from ticketing.cli.errors import CommandFailed, report_error, say, warn
from ticketing.cli.options import admin_access
from ticketing.cli.procedures.driver import Driver
from ticketing.cli.procedures.form import end_quarantine
from ticketing.cli.procedures.model import ResizeGoal
from ticketing.cli.result import Result
from ticketing.config.credentials.named_files import find_named
from ticketing.config.credentials.revisions import record_revision
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.create import plan_cluster, write_cluster
from ticketing.config.directory.journal import Changes
from ticketing.config.edit import edited, replace_file, set_values
from ticketing.config.load import load_node
from ticketing.config.models import READ_ONLY, SECRET_CHARS_MIN, NamedToken
from ticketing.config.node_list import local_list
from ticketing.config.replacement import unfinished_replacements
from ticketing.deploy.kubernetes import store
from ticketing.deploy.kubernetes.secrets import TLS_MOUNT
from ticketing.deploy.kubernetes.store import Release, Settings
from ticketing.inputs.addresses import parse_address
from ticketing.inputs.client_file import ConnectionFlags
from ticketing.inputs.files import read_text
from ticketing.inputs.layout import ADMIN_FILE, CA_FOLDER, CLIENT_FILE, CLUSTER_FOLDER, NODE_FILE, TLS_FOLDER
from ticketing.inputs.problems import ConfigError, config_error
from ticketing.node.state.initial import QUARANTINE_S
from ticketing.units import MS

CREDENTIALS_MOUNT = Path("/etc/ticketing-credentials")
READY_FILE = Path("ready")
RETRY_S = 5.0

SKIP_WITHIN_S = QUARANTINE_S - 50
"""How long after making the credentials this process may end the wait for old leases.

No domain can have granted a lock with them before `QUARANTINE_S` has passed. The rest is a margin for the request.
"""

_TLS_KEYS = {"ca": "ca.crt", "certificate": "tls.crt", "key": "tls.key"}
"""The key in cert-manager's Secret for each file under `[tls]`."""


def run_admin_pod(emit: Callable[[Result], None]) -> NoReturn:
    """Apply the values, mark the pod as ready, and idle."""
    release = Release.from_environment()
    os.umask(0o077)
    READY_FILE.unlink(missing_ok=True)
    apply_values(release, Path(CLUSTER_FOLDER).absolute(), emit)
    READY_FILE.touch()
    say("The chart's values are applied. Run `ticketing` commands in this pod with `kubectl exec`.")
    while True:
        signal.pause()


def apply_values(release: Release, root: Path, emit: Callable[[Result], None]) -> None:
    """Bring the cluster directory and the cluster in line with the values. A step that fails is tried again."""
    skip_until_s = time.monotonic() + SKIP_WITHIN_S
    is_new = _until_done(partial(_open_directory, release, root))
    _until_done(partial(_apply_settings, release, root))
    if is_new and not release.own_credentials:
        _serve_at_once(root, skip_until_s)
    _until_done(partial(_resize, release, root, emit))
    if release.monitoring:
        _until_done(partial(_add_scrape_token, root))


def _until_done(step: Callable[[], bool | None]) -> bool:
    """Repeat a step until it succeeds. Exiting instead would keep the operator from repairing anything here."""
    reported = ""
    while True:
        try:
            return bool(step())
        except (AdminError, CommandFailed, ConfigError) as error:
            if str(error) != reported:
                reported = str(error)
                report_error(error)
        time.sleep(RETRY_S)


def _open_directory(release: Release, root: Path) -> bool:
    """Unpack the release's cluster directory, or create one. Return whether it is new."""
    shutil.rmtree(root, ignore_errors=True)
    if store.load(release, root):
        return False
    hosts = [release.host(number + 1) for number in range(release.nodes)]
    plan = plan_cluster(nodes=release.nodes, hosts=hosts, now_ms=time.time_ns() // MS)
    if release.own_credentials:
        fields = ("client_token", "admin_token", "peer_secret")
        plan = msgspec.structs.replace(plan, **{field: _credential(field) for field in fields})
    write_cluster(plan, root)
    if release.own_certificate:
        _require_certificate(hosts)
        for node in plan.places:
            set_values(
                root / node.name / NODE_FILE,
                {f"tls.{key}": str(TLS_MOUNT / name) for key, name in _TLS_KEYS.items()},
            )
            shutil.rmtree(root / node.name / TLS_FOLDER)
        for file in (CLIENT_FILE, ADMIN_FILE):
            set_values(root / file, {"tls": str(TLS_MOUNT / _TLS_KEYS["ca"])})
        shutil.rmtree(root / CA_FOLDER)
    say(f"Created a cluster of {release.nodes} nodes.")
    return True


def _credential(field: str) -> str:
    key = field.replace("_", "-")
    text = read_text(CREDENTIALS_MOUNT / key).strip() if (CREDENTIALS_MOUNT / key).exists() else ""
    if len(text) < SECRET_CHARS_MIN:
        message = f"the Secret needs the key {key}, with at least {SECRET_CHARS_MIN} characters"
        raise config_error(message, key="credentials.existingSecret")
    return text


def _require_certificate(hosts: list[str]) -> None:
    paths = [TLS_MOUNT / name for name in _TLS_KEYS.values()]
    for path in paths:
        if not path.exists():
            raise config_error(f"the Secret has no key {path.name}", key="tls.existingSecret")
    for host in hosts:
        if error := NodeCertificate(*paths).check([host]).error:
            hint = f"the certificate must allow server and client authentication, and list {', '.join(hosts)}"
            raise config_error(error, key="tls.existingSecret", hint=hint)


def _apply_settings(release: Release, root: Path) -> None:
    """Write the chart's settings to every node's file, and remove those that the chart no longer has."""
    cluster = ClusterDirectory(root)
    first = cluster.nodes()[0]
    if (host := parse_address(first.spec.client).host) != release.host(1):
        hint = "install it with the release name, namespace and clusterDomain that it had"
        raise config_error(f"the stored cluster has the host {host}, not {release.host(1)}", hint=hint)
    if (first.tls.key.parent == TLS_MOUNT) != release.own_certificate:
        message = "cannot be added or removed after the install, because the nodes would not trust each other"
        raise config_error(message, key="tls.existingSecret", hint="undo the change with `helm rollback`")
    edits = dict.fromkeys(_by_key(store.applied_settings(root))) | _by_key(release.settings)
    _check_settings(first.file, edits)
    with cluster.lock():
        files = [node.file for node in cluster.nodes()]
        files += [folder / NODE_FILE for folder in unfinished_replacements(cluster).values()]
        changes: Changes = {file: edited(file, edits) for file in files}
        cluster.commit(changes | {root / store.APPLIED: msgspec.json.encode(release.settings)})
        delivery_for(cluster).publish()


def _by_key(settings: Settings) -> dict[str, object]:
    return {f"{name}.{key}": value for name, table in settings.tables.items() for key, value in table.items()}


def _check_settings(file: Path, edits: dict[str, object]) -> None:
    draft = file.with_name("draft.toml")
    try:
        replace_file(draft, edited(file, edits))
        load_node(draft)
    except ConfigError as error:
        message = "; ".join(f"settings.{problem.key}: {problem.message}" for problem in error.problems)
        raise config_error(message, hint="correct the value, or run `helm rollback`") from None
    finally:
        draft.unlink(missing_ok=True)


def _serve_at_once(root: Path, until_s: float) -> None:
    """End the first domain's wait for old leases. Nobody can hold one, because this process made the client token."""
    access = admin_access(ConnectionFlags(config=str(root)))
    while time.monotonic() < until_s:
        replies = fetch_statuses(access)
        state = diagnose_replies(replies).state
        if state is ClusterState.SERVING:
            return
        if state is ClusterState.WAITING_FOR_LEASES and time.monotonic() < until_s:
            # Never a second time: a request that seems to fail may have let the cluster grant a lock.
            try:
                end_quarantine(access, replies, 0)
            except (AdminError, CommandFailed) as error:
                warn(f"cannot end the wait for old leases, so it may last {QUARANTINE_S} s: {error}")
            return
        time.sleep(0.5)


def _resize(release: Release, root: Path, emit: Callable[[Result], None]) -> None:
    """Finish or cancel an open resize, and grow the cluster if the chart has more pods than it has nodes."""

    def drive(goal: ResizeGoal) -> None:
        access = admin_access(ConnectionFlags(config=str(root)))
        Driver(access, ClusterDirectory(root), goal, here=False, yes=True, emit=emit).run()

    goal = partial(ResizeGoal, remove=(), is_free=lambda _port: True, reason="the chart's nodes value")
    if pending := ClusterDirectory(root).operations.resize:
        drive(goal(None, undo=bool(pending.add) and not pending.recorded and release.nodes == 3))
    size = len(local_list(ClusterDirectory(root)).nodes)
    if (size, release.nodes) == (3, 5):
        hosts = [release.host(number + 1) for number in range(release.nodes)]
        if release.own_certificate:
            _require_certificate(hosts)
        drive(goal(release.nodes, hosts=tuple(hosts[size:])))
    elif size != release.nodes:
        shrink = "run `ticketing resize --nodes 3 --remove 4 --remove 5` in this pod before you set nodes=3"
        raise CommandFailed(
            f"the chart has nodes={release.nodes}, but the cluster has {size} voters",
            hint=f"set nodes={size} again; "
            + (
                "a resize is possible only between 3 and 5"
                if 1 in (size, release.nodes)
                else f"then {shrink}"
            ),
        )


def _add_scrape_token(root: Path) -> None:
    cluster = ClusterDirectory(root)
    with cluster.lock():
        if find_named(cluster.nodes(), store.SCRAPE_TOKEN) is None:
            wanted = NamedToken(name=store.SCRAPE_TOKEN, kind=READ_ONLY, secrets=())
            named.store(cluster, named.create(cluster, wanted))
            record_revision(cluster)
        delivery_for(cluster).publish()
