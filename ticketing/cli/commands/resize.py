"""The `ticketing resize` command.

It asks the leader whether the change is possible, prepares the new nodes, starts the change, and waits until a node
reports the next node list. That list, and not the command's own plan, decides what the local files say afterwards.
"""

from __future__ import annotations

import time
from typing import Annotated

import typer

from ticketing.admin.client import AdminAccess, fetch_statuses, require_any, statuses_of
from ticketing.admin.errors import AdminError
from ticketing.admin.leader import LeaderClient
from ticketing.admin.models import Members, objects, parse
from ticketing.cli.arguments import wants_json, whole_number
from ticketing.cli.commands import membership
from ticketing.cli.commands.changes import describe_change, describe_resize
from ticketing.cli.completers import choices, complete_node
from ticketing.cli.confirm import confirm
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error, warn
from ticketing.cli.local.cluster import is_free
from ticketing.cli.local.owner import node_owner
from ticketing.cli.options import (
    AdminConfig,
    Config,
    Output,
    Reason,
    Yes,
    admin_access_and_directory,
    example,
    new_app,
)
from ticketing.cli.output import write_json, write_line
from ticketing.cli.remote.push import ssh_targets
from ticketing.config import replacement
from ticketing.config.check import check_path
from ticketing.config.directory.cluster import ClusterDirectory, PendingResize
from ticketing.config.load import load_node
from ticketing.config.node_list import local_list, on_host, plan_new_nodes
from ticketing.config.topology import node_addresses, size_error
from ticketing.inputs.addresses import is_loopback, parse_address, split_list
from ticketing.inputs.client_file import ConnectionFlags
from ticketing.inputs.problems import ConfigError
from ticketing.inputs.values import parse_node_name
from ticketing.node.settings import NodeList, NodeSpec

ROUTE = "/v1/resize"

app = new_app()


@app.command(
    epilog=example(
        "ticketing resize --nodes 5 --host d.example --host e.example",
        "On one machine: ticketing resize --nodes 5 --start --yes",
        "To shrink: ticketing resize --nodes 3 --remove 4 --remove 5",
    )
)
def resize(
    nodes: Annotated[
        str | None,
        typer.Option(metavar="N", help="3 or 5. Omit it to resume.", autocompletion=choices("3", "5")),
    ] = None,
    host: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST", help="One per new node. Default: the next free ports on loopback."),
    ] = None,
    remove: Annotated[
        list[str] | None,
        typer.Option(metavar="N", help="A node to remove: 4 or node-4.", autocompletion=complete_node),
    ] = None,
    start: Annotated[
        bool, typer.Option("--start", help="Start the new nodes on this machine, detached.")
    ] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Cancel a resize that has not committed.")] = False,
    wait: Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until the change commits.")] = True,
    reason: Reason = "",
    yes: Yes = False,
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Grow to five nodes or shrink to three, keeping all locks.

    Every node must be running. New nodes get their files over SSH if admin.toml has SSH targets, and catch up
    before they vote. Removed nodes exit with 12. Run the command again to resume.
    """
    as_json = wants_json(output)
    size = None if nodes is None else whole_number(nodes, "--nodes", 0, 1000)
    hosts, names = split_list(host or ()), [parse_node_name(name) for name in split_list(remove or ())]
    access, root = admin_access_and_directory(ConnectionFlags(config=config, admin_config=admin_config))
    cluster = ClusterDirectory(root)
    with cluster.lock():
        if start and ssh_targets(root):
            raise usage_error(
                "--start runs nodes on this machine, but admin.toml has SSH targets", hint="omit it"
            )
        resuming = cluster.operations.resize is not None
        if undo and not resuming:
            raise CommandFailed("no resize is unfinished", hint="to reverse a finished one, resize again")
        plan = cluster.operations.resize or _plan(access, cluster, size, hosts, names, reason)
        if plan is None:
            return _report(cluster, "done", f"the cluster already has {size} nodes", as_json=as_json)
        job = Resize(access, cluster, plan)
        if undo:
            job.undo(reason)
        elif resuming:
            _require_same(plan, size, hosts, names)
            job.begin(start=start)
        else:
            job.check(start=start, yes=yes)
            job.begin(start=start, first=True)
    if not (wait or undo or job.is_decided()):
        return _report(
            cluster, "announced", "the resize has begun; finish it with `ticketing resize`", as_json=as_json
        )
    job.wait(as_json=as_json, undoing=undo)  # Without the lock, so that another terminal can run --undo.
    with cluster.lock():
        committed = job.finish()
    if committed == undo:
        problem = "committed before it could be undone" if undo else "was cancelled"
        raise CommandFailed(f"the resize {problem}; the local files match the cluster", hint="resize again")
    if undo:
        return _report(cluster, "undone", "the resize is cancelled", as_json=as_json)
    say("updated all local files; give client.toml to applications when convenient")
    return _report(
        cluster, "done", f"the cluster has {len(local_list(cluster).nodes)} nodes", as_json=as_json
    )


def _report(cluster: ClusterDirectory, state: str, text: str, *, as_json: bool) -> int:
    if as_json:
        write_json({"state": state, "nodes": local_list(cluster).names})
    else:
        write_line(text)
    return ExitCode.DONE


def _plan(
    access: AdminAccess,
    cluster: ClusterDirectory,
    size: int | None,
    hosts: list[str],
    names: list[str],
    reason: str,
) -> PendingResize | None:
    """Check the options against the node list. Return None if the cluster is already as they describe it."""
    if size is None:
        raise usage_error("no resize is unfinished", hint="start one with --nodes 5 or --nodes 3")
    if error := size_error(size):
        raise usage_error(f"--nodes: {error}")
    for subject, command in replacement.unfinished_changes(cluster).items():
        hint = f"finish it with `{command}`, or cancel it by adding --undo"
        raise CommandFailed(f"the {subject} is unfinished", ExitCode.UNHEALTHY, hint=hint)
    if problems := [problem for file in check_path(cluster.root) for problem in file.problems]:
        raise ConfigError(problems)
    if 1 in (size, len(local_list(cluster).nodes)):
        raise usage_error(
            "a resize is possible only between 3 and 5 nodes", hint="see docs/operations/resize.md"
        )
    current = membership.cluster_list(cluster, statuses_of(require_any(fetch_statuses(access))))
    membership.require_current(cluster, current)
    count, listed = size - len(current.nodes), ", ".join(current.names)
    if count == 0:
        if set(names) & set(current.names) or not _are_on(current.nodes, hosts):
            hint = "to move a node, use `ticketing node replace`"
            raise usage_error(f"the cluster already has {size} nodes ({listed})", hint=hint)
        return None
    if names if count > 0 else hosts:
        raise usage_error("use --host only to grow, and --remove only to shrink")
    if count < 0 and not len(names) == len(set(names) & set(current.names)) == -count:
        raise usage_error(f"name {-count} different nodes with --remove; the nodes are {listed}")
    add = plan_new_nodes(current, count, hosts, is_free) if count > 0 else []
    paths = {spec.name: replacement.default_folder(cluster.root, spec.name) for spec in add}
    directories = {name: str(path.relative_to(cluster.root)) for name, path in paths.items()}
    return PendingResize(current.generation + 1, add, directories, names, reason or "ticketing resize")


def _are_on(specs: tuple[NodeSpec, ...], hosts: list[str]) -> bool:
    return all(any(on_host(spec, host) == spec for spec in specs) for host in hosts)


def _require_same(plan: PendingResize, size: int | None, hosts: list[str], names: list[str]) -> None:
    same_size = size in (None, 5 if plan.add else 3)
    if not (same_size and _are_on(tuple(plan.add), hosts) and set(names) <= set(plan.remove)):
        hint = "resume it with `ticketing resize`, or cancel it by adding --undo"
        raise usage_error(f"an unfinished resize {_summary(plan)}", hint=hint)


def _summary(plan: PendingResize) -> str:
    added = " and ".join(f"{spec.name} at {spec.client}" for spec in plan.add)
    return f"adds {added}" if added else f"removes {' and '.join(plan.remove)}"


class Resize:
    """One resize. All methods except `is_decided` and `wait` need the lock of the cluster directory."""

    def __init__(self, access: AdminAccess, cluster: ClusterDirectory, plan: PendingResize) -> None:
        self._cluster, self._plan = cluster, plan
        # A new node may become the leader before admin.toml lists it.
        nodes = dict(access.nodes) | {spec.name: spec.admin for spec in plan.add}
        self._access = access._replace(nodes=tuple(nodes.items()))
        self._leader = LeaderClient(self._access)
        self._directories = {name: cluster.root / path for name, path in plan.directories.items()}
        self._outcome: NodeList | None = None

    def check(self, *, start: bool, yes: bool) -> None:
        """Ask the leader, the new hosts and the operator. This changes nothing."""
        self._post(check=True)
        source = self._cluster.all_nodes()[0]
        if start:
            node_owner(source.file)  # Raises if the nodes could not run as their owner.
        for spec in self._plan.add:
            membership.require_empty(membership.new_host(self._cluster, spec))
        if self._plan.add and source.settings.tls is None and source.settings.insecure:
            warn(
                "without TLS, applications use only the addresses that they are given; add the new ones first"
            )
        confirm(f"This {_summary(self._plan)}. The cluster keeps serving and keeps its locks.", yes=yes)

    def begin(self, *, start: bool, first: bool = False) -> None:
        """Prepare the new nodes, start the change, and deliver and start the nodes."""
        cluster, plan = self._cluster, self._plan
        if self.is_decided():
            return
        cluster.operations.resize = plan
        cluster.commit()
        try:
            self._prepare()
            self._post()
        except (AdminError, ConfigError) as error:
            # After any other error, the leader may have accepted the request.
            if first and (isinstance(error, ConfigError) or error.code == "no_resize"):
                self.abandon()
            raise
        say(f"the leader has accepted the resize, which {_summary(plan)}")
        for spec in plan.add:
            target = membership.new_host(cluster, spec)
            membership.deliver(cluster, self._directories[spec.name], target)
            membership.start(self._directories[spec.name], target, here=start)

    def is_decided(self) -> bool:
        """Return whether the resize has committed or was cancelled. This needs no leader."""
        if self._outcome is None:
            nodes = membership.cluster_list(
                self._cluster, statuses_of(fetch_statuses(self._access, timeout_s=1.0))
            )
            self._outcome = nodes if nodes.generation >= self._plan.generation else None
        return self._outcome is not None

    def wait(self, *, as_json: bool, undoing: bool) -> None:
        """Print progress until the resize is decided."""
        progress, repeated = membership.Progress(self._directories.values(), as_json=as_json), 0
        if self._plan.add and not (progress.local or undoing or self.is_decided()):
            say("waiting until the new nodes run and vote; after Ctrl-C, resume with `ticketing resize`")
        while not self.is_decided():
            body = self._leader.get("/v1/members")
            members = parse(Members, body)
            if members.node_list.generation >= self._plan.generation:
                self._outcome = membership.as_node_list(members.node_list)
                return
            repeated = repeated + 1 if members.resize is None else 0
            if repeated > membership.ANNOUNCEMENTS_MAX:
                raise CommandFailed("the leader does not keep this resize", hint="run this command again")
            if members.resize is not None:
                changes = {describe_change(change): change for change in objects(body.get("changes"))}
                progress.show({describe_resize(body["resize"]): body["resize"], **changes})
            elif not undoing:
                self._post()  # The plan was lost with its leader or its domain.
            if not undoing:
                progress.require_running()
            time.sleep(membership.POLL_S)

    def finish(self) -> bool:
        """Record the outcome in the cluster directory and on the hosts. Return whether the resize committed."""
        cluster, plan, nodes = self._cluster, self._cluster.operations.resize, self._outcome
        assert nodes is not None
        if plan is None or plan.generation != self._plan.generation:
            raise CommandFailed(
                "another command finished or cancelled this resize", hint="run `ticketing status`"
            )
        joined = {spec.name: self._directories[spec.name] for spec in plan.add if spec in nodes.nodes}
        removed = [name for name in plan.remove if name not in nodes.names]
        if not plan.recorded:
            changes = membership.plan_record(cluster, nodes, [load_node(path) for path in joined.values()])
            plan.recorded = True
            cluster.commit(changes)
        for name in self._directories.keys() - joined.keys():
            membership.wait_for_exit(self._directories[name])
            replacement.discard(self._directories[name])
        membership.complete(cluster, joined, removed)
        cluster.operations.resize = None
        cluster.commit()
        gone = removed or [spec.name for spec in plan.add if spec.name not in joined]
        if gone and not is_loopback(parse_address(nodes.nodes[0].client).host):
            say(f"on the hosts of {' and '.join(gone)}, disable the service and delete the node's directory")
        return bool(joined or removed)

    def undo(self, reason: str) -> None:
        """Ask the leader to cancel the resize. Processes that were started for it exit by themselves."""
        if not self.is_decided():
            self._leader.post(ROUTE, {"generation": self._plan.generation, "reason": reason}, method="DELETE")

    def abandon(self) -> None:
        """Forget a resize that cannot commit any more."""
        for directory in self._directories.values():
            replacement.discard(directory)
        self._cluster.operations.resize = None
        self._cluster.commit()

    def _prepare(self) -> None:
        cluster, current = self._cluster, local_list(self._cluster)
        source = cluster.all_nodes()[0]
        nodes = NodeList(current.generation, (*current.nodes, *self._plan.add))
        for name, directory in self._directories.items():
            if directory.exists():
                replacement.refresh_credentials(cluster, source, directory)
            else:
                replacement.prepare(cluster.root, source, nodes, name, directory)

    def _post(self, *, check: bool = False) -> None:
        plan = self._plan
        add = [{"place": spec.name, **node_addresses(spec)} for spec in plan.add]
        body = {"generation": plan.generation, "add": add, "remove": plan.remove, "reason": plan.reason}
        try:
            self._leader.post(ROUTE, body | {"check": check})
        except AdminError as error:
            if error.code == "not_found":
                hint = "upgrade every node first; see docs/operations/restart-and-upgrade.md"
                raise CommandFailed("the leader runs a version that cannot resize", hint=hint) from None
            if check or not self.is_decided():
                raise
