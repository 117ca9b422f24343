"""Hand the nodes' certificates over to an external CA, and read them back from the nodes.

Importing this module loads `cryptography`.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cryptography import x509

from ticketing.admin.errors import AdminError, tls_reason
from ticketing.admin.names import connect
from ticketing.config.credentials.ca_files import CA_BUNDLE
from ticketing.config.credentials.certificate_files import describe_loaded
from ticketing.config.credentials.exports import prepare_exports
from ticketing.config.credentials.external_files import as_pem, external_changes, load_as_external, read_roots
from ticketing.config.directory.cluster import ClusterDirectory, PushHistory
from ticketing.config.directory.find import node_paths
from ticketing.config.directory.journal import Changes, digest
from ticketing.config.external import PAGE, Pair
from ticketing.config.load import LoadedNode
from ticketing.config.ownership import give_folder_to_owner
from ticketing.config.replacement import unfinished_replacements
from ticketing.console.errors import CommandFailed, ExitCode, usage_error, warn
from ticketing.inputs.addresses import parse_address
from ticketing.inputs.files import read_bytes
from ticketing.inputs.layout import CA_FOLDER, NODE_FILE, TLS_FOLDER
from ticketing.inputs.platforms import KUBERNETES_PAGE, Platform
from ticketing.operate.credentials.reload import node_status
from ticketing.operate.credentials.rollout import Outcome, Policy, require_no_replacement, roll_out
from ticketing.operate.diagnostics.port_probe import connection_error
from ticketing.operate.remote import host_certificate
from ticketing.operate.remote.push import ssh_targets
from ticketing.paths import is_dir

TIMEOUT_S = 3.0


def use_external(cluster: ClusterDirectory, ca_files: Sequence[Path], patterns: Pair | None) -> Outcome:
    """Switch every node to external certificates, or change their roots or paths. The caller holds the lock.

    This needs no running node, because replacing a dead one may depend on it.
    """
    nodes = [load_as_external(file) for file in node_paths(cluster.root)]
    _require_supported(nodes)
    trusted = read_roots(node.tls.ca for node in nodes)
    roots = read_roots(ca_files) or trusted
    moving = [node for node in nodes if patterns and patterns.on(node.spec) != node.pair]
    if set(roots) != set(trusted):
        if moving:
            raise usage_error(
                "cannot change the roots and the certificates at once, because applications need the new root first",
                hint=f"pass only --ca first, for the old and the new root; see {PAGE}#change-the-roots",
            )
        require_no_replacement(cluster)
    for node in nodes if set(trusted) - set(roots) else ():
        _require_trusted(node, roots)
    for node in moving:
        assert patterns is not None
        _require_files(cluster, node, patterns.on(node.spec))
    prepared = unfinished_replacements(cluster)
    _write(
        cluster,
        [*nodes, *(load_as_external(path / NODE_FILE) for path in prepared.values())],
        roots,
        patterns,
    )
    outcome = Outcome()
    # The host of a node that is being replaced may already hold its successor's files.
    for node in (node for node in cluster.nodes() if node.name not in prepared):
        own = roll_out(cluster, "external certificates", Policy.BEST_EFFORT, nodes=[node])
        outcome.reloads += own.reloads
        if ca_files or own.reloads[0].outcome != "unreachable":
            outcome.failures += own.failures
    return outcome


def unused_keys(cluster: ClusterDirectory) -> list[Path]:
    """Return the private keys in the cluster directory that no node reads there."""
    root, targets, nodes = cluster.root, ssh_targets(cluster.root), cluster.nodes()
    in_use = {node.tls.key.resolve() for node in nodes if node.name not in targets}
    found = (*root.glob(f"{CA_FOLDER}/*.key"), *root.glob(f"**/{TLS_FOLDER}/*.key"))
    return sorted(path for path in found if path.resolve() not in in_use)


def describe_running(node: LoadedNode) -> tuple[list[dict[str, Any]], str]:
    """Return the rows of `cert show` for what a node has loaded, if it responds, and a warning or ""."""
    try:
        served = served_certificate(node)
    except OSError as error:
        return [], f"cannot ask {node.name} for its certificate: {connection_error(error)}"
    except ValueError as error:  # OpenSSL accepts some certificates that this parser does not.
        return [], f"cannot decode the certificate of {node.name}: {error}"
    try:
        process = node_status(node).process
    except AdminError as error:
        if error.code == "tls":
            return describe_loaded(node, served, (), str(error)), ""
        return [], f"cannot ask {node.name} for its status: {error}"
    rows = describe_loaded(node, served, process.certificate_periods_ms, process.certificate_fault or "")
    return (
        rows,
        f"{node.name} has refused newer files: {process.reload_fault}" if process.reload_fault else "",
    )


def served_certificate(node: LoadedNode, roots: Sequence[x509.Certificate] = ()) -> x509.Certificate:
    """Return the certificate on a node's admin port, or raise `OSError`. Only `roots` turn verification on."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if roots:
        context.load_verify_locations(cadata=as_pem(roots).decode())
    else:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, port = parse_address(node.spec.admin)
    with connect(host, port, TIMEOUT_S) as plain, context.wrap_socket(plain, server_hostname=host) as secured:
        return x509.load_der_x509_certificate(secured.getpeercert(binary_form=True) or b"")


def _require_supported(nodes: Sequence[LoadedNode]) -> None:
    if Platform.of(node.spec.client for node in nodes) is Platform.KUBERNETES:
        hint = f"install the Helm chart with tls.existingSecret; see {KUBERNETES_PAGE}"
        raise usage_error("pods get their certificates from a Secret, not from their hosts", hint=hint)
    for node in nodes:
        if node.settings.tls is None:
            hint = "create a cluster with `ticketing init --external-ca FILE`"
            raise usage_error(
                f"{node.name} does not use TLS, and a running cluster cannot turn it on", hint=hint
            )


def _require_trusted(node: LoadedNode, roots: Sequence[x509.Certificate]) -> None:
    try:
        served_certificate(node, roots)
    except ssl.SSLCertVerificationError as error:
        raise CommandFailed(
            f"the roots of --ca do not verify the certificate that {node.name} has loaded: {tls_reason(error)}",
            ExitCode.UNHEALTHY,
            hint=f"also pass the old root until every node has a new certificate; see {PAGE}#change-the-roots",
        ) from None
    except OSError:
        warn(f"{node.name} does not respond; before it starts, give it a certificate from one of these roots")


def _require_files(cluster: ClusterDirectory, node: LoadedNode, pair: Pair) -> None:
    request, problem = host_certificate.Request.of(node)._replace(pair=pair), ""
    if target := ssh_targets(cluster.root).get(node.name):
        with contextlib.suppress(CommandFailed):  # The roll-out reports a host that is down.
            problem = host_certificate.remote_problem(request, target)
    if problem:
        raise request.failure(problem)


def _write(
    cluster: ClusterDirectory,
    nodes: Sequence[LoadedNode],
    roots: list[x509.Certificate],
    patterns: Pair | None,
) -> None:
    changes: Changes = {cluster.root / CA_BUNDLE: as_pem(roots)}
    operations, targets = cluster.operations, ssh_targets(cluster.root)
    for node in nodes:
        changes |= external_changes(node, roots, patterns or node.pair_patterns())
        if node.name in targets:
            # A push may overwrite copies of the present files, also on a host that is down now.
            known = operations.pushes.setdefault(node.name, PushHistory()).digests
            known += {digest(read_bytes(file)) for file in (node.file, node.tls.ca)} - set(known)
    for folder in {file.parent for file in changes if not is_dir(file.parent)}:
        folder.mkdir(mode=0o700)
        give_folder_to_owner(folder, folder.parent)
    for kind in ("certificate", "ca"):
        operations.rotations.pop(kind, None)  # Nothing could finish it.
    cluster.commit(changes)
    cluster.commit(prepare_exports(cluster))
