"""The main process of the Helm chart's admin pod: a loop that applies the values and repairs the release.

Every step can be repeated, and changes nothing if nothing is wrong. Changed values restart the pod. Operators run
commands beside the loop, so it reads a copy of the stored directory, and takes the lock only to change something.

Invariant: the pod never forms a domain. It ends a wait for old leases only if no lease can exist.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NoReturn, ParamSpec

from ticketing.admin.client import AdminAccess, Reply, diagnose_replies, fetch_statuses, statuses_of
from ticketing.admin.diagnosis import ClusterState
from ticketing.admin.errors import AdminError
from ticketing.cli.errors import CommandFailed, report_error, say, warn
from ticketing.cli.options import admin_access
from ticketing.cli.procedures import chart_directory
from ticketing.cli.procedures.driver import Driver
from ticketing.cli.procedures.form import end_quarantine
from ticketing.cli.procedures.model import ResizeGoal
from ticketing.cli.result import Result
from ticketing.config.credentials.exports import prepare_exports
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.journal import DirectoryBusy
from ticketing.config.node_list import local_list
from ticketing.deploy.kubernetes import api, store
from ticketing.deploy.kubernetes.pods import read_pods, stuck_pods, wanted_revision
from ticketing.deploy.kubernetes.release import (
    Release,
    ReleaseState,
    read_state,
)
from ticketing.inputs.client_file import ConnectionFlags
from ticketing.inputs.layout import CLUSTER_FOLDER
from ticketing.inputs.problems import ConfigError
from ticketing.node.state.initial import QUARANTINE_S

P = ParamSpec("P")

READY_FILE = Path("ready")
IDLE_S, RETRY_S = 10.0, 2.0
"""The pause between two passes, and the pause while the pod waits for something."""

SKIP_WITHIN_S = QUARANTINE_S - 50
"""How long after making the credentials this process may end the wait for old leases.

No domain can have granted a lock with them before `QUARANTINE_S` has passed. The rest is a margin for the request.
"""


def run_admin_pod(emit: Callable[[Result], None]) -> NoReturn:
    """Run the loop, and mark the pod as ready once the values are applied."""
    pod = AdminPod(Release.from_environment(), Path(CLUSTER_FOLDER).absolute(), emit)
    os.umask(0o077)
    READY_FILE.unlink(missing_ok=True)
    while True:
        if pod.run_once() and not READY_FILE.exists():
            READY_FILE.touch()
            say("The chart's values are applied. Run `ticketing` commands in this pod with `kubectl exec`.")
        time.sleep(RETRY_S if pod.problems else IDLE_S)


class AdminPod:
    """The state of one admin process."""

    def __init__(self, release: Release, root: Path, emit: Callable[[Result], None]) -> None:
        self._release, self._root, self._emit = release, root, emit
        self.problems: dict[str, str] = {}
        """What the pod waits for, by subject. Each is logged when it changes."""
        self._opened = self._configured = self._sized = False
        self._freed_worker = False
        self._repaired_s = 0.0
        self._skip_until_s: float | None = None
        """Set while this process may end the first domain's wait for old leases."""
        self._first_pods: set[str] = set()
        """The UIDs of the pods that existed before this process published its new credentials."""

    def run_once(self) -> bool:
        """Make one pass, and return whether the values are applied."""
        self._opened = self._opened or self._attempt(self._open)
        if not self._opened:
            return False
        self._configured = self._configured or self._attempt(
            chart_directory.apply_values, self._release, self._root
        )
        if store.is_stored(self._root):
            self._repair()
        # Only once, because an operator shrinks the cluster before lowering the chart's `nodes`.
        self._sized = self._sized or (self._configured and self._attempt(self._resize))
        return self._sized

    def _attempt(self, step: Callable[P, None], *arguments: P.args, **options: P.kwargs) -> bool:
        """Run a step, and return whether it succeeded. Exiting would keep the operator from repairing anything."""
        try:
            step(*arguments, **options)
        except DirectoryBusy:
            self._note(step.__name__, "Waiting for another command to release the cluster directory.")
            return False
        except (AdminError, CommandFailed, ConfigError) as error:
            if str(error) not in self.problems.values():
                report_error(error)
            self.problems[step.__name__] = str(error)
            return False
        self.problems.pop(step.__name__, None)
        return True

    def _note(self, subject: str, text: str) -> None:
        if text not in self.problems.values():
            say(text)
        self.problems[subject] = text

    def _open(self) -> None:
        begun_s = time.monotonic()
        if chart_directory.open_directory(self._release, self._root) and not self._release.own_credentials:
            self._skip_until_s = begun_s + SKIP_WITHIN_S
            with contextlib.suppress(AdminError):  # The Role of the 1.1.0 chart cannot read pods.
                pods = read_pods(self._release)
                self._first_pods = {pod.uid for pod in pods if pod.number <= self._release.nodes}

    # --- repairs

    def _repair(self) -> None:
        self._attempt(self._repair_secrets)
        self._attempt(self._repair_budget)
        self._attempt(self._check_nodes)
        self._repaired_s = time.monotonic()

    def _repair_if_due(self) -> None:
        if time.monotonic() >= self._repaired_s + IDLE_S:
            self._repair()

    def _repair_secrets(self) -> None:
        for name in store.repair_secrets(self._release, self._root):
            say(f"Restored the Secret {name}, which was missing or had other content.")

    def _repair_budget(self) -> None:
        if store.repair_budget(self._release, self._root):
            say("Restored minAvailable in the disruption budget.")

    def _check_nodes(self) -> None:
        with store.stored_copy(self._root) as copy:
            access, state = admin_access(ConnectionFlags(config=str(copy))), read_state(copy)
            replies = fetch_statuses(access)
            self._attempt(self._replace_pods, state, replies)
            self._report(replies)
            if self._release.own_certificate:
                self._attempt(self._follow_ca, state, replies)
            else:
                self._attempt(self._renew_certificates, ClusterDirectory(copy))
            if state.never_formed and any(status.domain for status in statuses_of(replies)):
                with chart_directory.changing(self._release, self._root) as cluster:
                    chart_directory.update_state(cluster, never_formed=False)
            self._serve_at_once(access, replies)

    def _report(self, replies: Sequence[Reply]) -> None:
        diagnosis = diagnose_replies(replies)
        if diagnosis.state is ClusterState.SERVING:
            if self.problems.pop("cluster", None):
                say("The cluster serves.")
        elif diagnosis.state is ClusterState.NO_RESPONSE and "pods" in self.problems:
            return  # Advice about the network would mislead.
        elif self.problems.get("cluster") != diagnosis.title:  # The cause can contain a countdown.
            self.problems["cluster"] = diagnosis.title
            say(f"The cluster is not serving. Its state is {diagnosis}")

    def _replace_pods(self, state: ReleaseState, replies: Sequence[Reply]) -> None:
        release, read_s = self._release, time.monotonic()
        pods = read_pods(release)
        # A domain needs every node, so none can have formed while one of the first pods has no worker.
        if self._skip_until_s and any(pod.uid in self._first_pods and not pod.scheduled for pod in pods):
            self._skip_until_s = read_s + SKIP_WITHIN_S
        if waiting := [f"{release.name}-{pod.node} ({pod.obstacle})" for pod in pods if pod.obstacle]:
            self._note("pods", f"Waiting for pods to start: {'; '.join(waiting)}")
        else:
            self.problems.pop("pods", None)
        without_domain = {status.place for status in statuses_of(replies) if not status.domain}
        stuck = stuck_pods(pods, wanted_revision(release), without_domain)
        stuck += [pod for pod in pods if pod.uid in state.obsolete_pods and not pod.terminating]
        if self._freed_worker and not stuck and not any(pod.terminating for pod in pods):
            # The scheduler takes five minutes to notice that a deleted pod's anti-affinity no longer applies.
            self._freed_worker, stuck = False, [pod for pod in pods if not pod.scheduled]
        for pod in dict.fromkeys(stuck):
            api.delete(release.pod_path(pod.node), pod.uid)
            self._freed_worker |= pod.scheduled
            say(f"Deleted the pod {release.name}-{pod.node}, so that it starts with the current values.")

    def _renew_certificates(self, stored: ClusterDirectory) -> None:
        if chart_directory.needs_renewal(stored):
            with chart_directory.changing(self._release, self._root) as cluster:
                chart_directory.renew(cluster)
            say("Renewed the nodes' certificates.")

    def _follow_ca(self, state: ReleaseState, replies: Sequence[Reply]) -> None:
        verified = all(reply.status for reply in replies)
        if (
            wanted := chart_directory.cas_to_trust(state.trusted_cas, all_verified=verified)
        ) != state.trusted_cas:
            with chart_directory.changing(self._release, self._root) as cluster:
                chart_directory.update_state(cluster, trusted_cas=wanted)
                cluster.commit(prepare_exports(cluster))
            earlier = ", and the previous one until every node has changed over" if wanted[1:] else " alone"
            say(f"The Secrets now trust the current ca.crt{earlier}.")

    def _serve_at_once(self, access: AdminAccess, replies: Sequence[Reply]) -> None:
        """End the first domain's wait for old leases. Nobody can hold one, because this process made the tokens."""
        state, until_s = diagnose_replies(replies).state, self._skip_until_s
        if until_s is None or state not in (ClusterState.SERVING, ClusterState.WAITING_FOR_LEASES):
            return
        # Never a second time: a request that seems to fail may have let the cluster grant a lock.
        self._skip_until_s = None
        if state is ClusterState.WAITING_FOR_LEASES and time.monotonic() < until_s:
            try:
                end_quarantine(access, replies, 0)
            except (AdminError, CommandFailed) as error:
                warn(f"cannot end the wait for old leases, so it may last {QUARANTINE_S} s: {error}")

    # --- the number of nodes

    def _resize(self) -> None:
        """Finish or cancel an open resize, and give the cluster the chart's size if that is safe."""
        release, root = self._release, self._root
        goal = partial(ResizeGoal, remove=(), is_free=lambda _port: True, reason="the chart's nodes value")
        if pending := ClusterDirectory(root).operations.resize:
            self._drive(goal(None, undo=bool(pending.add) and not pending.recorded and release.nodes == 3))
        with store.stored_copy(root) as copy:
            size, state = len(local_list(ClusterDirectory(copy)).nodes), read_state(copy)
        if size != release.nodes and state.never_formed:
            self._recreate()
        elif (size, release.nodes) == (3, 5):
            hosts = [release.host(number + 1) for number in range(release.nodes)]
            if release.own_certificate:
                chart_directory.require_certificate(hosts)
            self._drive(goal(release.nodes, hosts=tuple(hosts[size:])))
        elif size != release.nodes:
            raise _wrong_size(release, size)
        # An open resize keeps the first step from adding the token.
        if chart_directory.lacks_scrape_token(release, ClusterDirectory(root)):
            with chart_directory.changing(release, root) as cluster:
                chart_directory.add_scrape_token(cluster)

    def _drive(self, goal: ResizeGoal) -> None:
        access, cluster = admin_access(ConnectionFlags(config=str(self._root))), ClusterDirectory(self._root)
        Driver(
            access, cluster, goal, here=False, yes=True, emit=self._emit, while_waiting=self._repair_if_due
        ).run()

    def _recreate(self) -> None:
        """The old nodes may have served unseen, so the surplus ones must be gone, and the new ones wait for leases."""
        release, pods = self._release, read_pods(self._release)
        if names := [f"{release.name}-{pod.node}" for pod in pods if pod.ready or pod.number > release.nodes]:
            raise CommandFailed(
                f"cannot recreate the cluster with nodes={release.nodes} while {', '.join(names)} may still serve",
                hint="the admin pod keeps trying; if this lasts, check `kubectl get pods`",
            )
        chart_directory.recreate(release, self._root, [pod.uid for pod in pods])


def _wrong_size(release: Release, size: int) -> CommandFailed:
    if 1 in (size, release.nodes):
        rest = (
            "a resize is possible only between 3 and 5; to start again without the locks and credentials, uninstall"
            f" the release and run `kubectl delete pvc,secret --selector {store.OWNER_LABEL}={release.name}`"
        )
    else:
        rest = (
            "then run `ticketing resize --nodes 3 --remove 4 --remove 5` in this pod before you set nodes=3"
        )
    message = f"the chart has nodes={release.nodes}, but the cluster has {size} voters"
    return CommandFailed(message, hint=f"set nodes={size} again; {rest}")
