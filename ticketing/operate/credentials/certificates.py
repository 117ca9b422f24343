"""The steps of certificate and CA rotation. Importing this module loads `cryptography`."""

from __future__ import annotations

from ticketing.admin.errors import AdminError
from ticketing.advice import Prose, cmd
from ticketing.config.credentials.ca_files import CA_BUNDLE, add_ca, next_ca, remove_old_cas, use_ca
from ticketing.config.credentials.certificate_files import (
    has_built_in_ca,
    is_issued_by,
    renew_certificates,
    signing_ca,
)
from ticketing.config.credentials.exports import prepare_exports
from ticketing.config.directory.cluster import ClusterDirectory, Rotation
from ticketing.console.errors import CommandFailed, ExitCode, say
from ticketing.inputs.layout import EXPORTS_FOLDER
from ticketing.operate.credentials.delivery import delivery_for
from ticketing.operate.credentials.reload import local_fingerprints, node_status
from ticketing.operate.credentials.rollout import Policy, require_no_replacement, roll_out
from ticketing.operate.credentials.rotation import Progress


def require_loaded(cluster: ClusterDirectory, kind: str) -> None:
    """Check that every node has loaded the local `certificate` or `authorities`."""
    errors = []
    for node in cluster.all_nodes():
        try:
            if node_status(node).process.loaded.get(kind) != local_fingerprints(node)[kind]:
                errors.append(f"{node.name} has not loaded the files of the previous step")
        except AdminError as error:
            errors.append(f"{node.name}: {error}")
    if errors:
        hint = delivery_for(cluster).advice(
            "run " + cmd.CONFIG_PUSH + ", or copy each node's tls/ directory to its host"
        )
        raise CommandFailed("; ".join(errors), ExitCode.UNHEALTHY, hint=hint)


def advance_renewal(cluster: ClusterDirectory, _confirmed: bool) -> Progress:
    """Give every node a new key and certificate. This also works after the old ones have expired."""
    if "certificate" not in cluster.operations.rotations:
        changes = renew_certificates(cluster.nodes(), signing_ca(cluster.root))
        delivery_for(cluster).remember(cluster.nodes())
        cluster.operations.rotations["certificate"] = Rotation()
        cluster.commit(changes)
    roll_out(cluster, "Installing new certificates", Policy.EVERY_NODE)
    del cluster.operations.rotations["certificate"]
    cluster.commit()
    say("The old certificates stay valid until they expire. If a key has leaked, " + _leak_remedy(cluster))
    return Progress()


def _leak_remedy(cluster: ClusterDirectory) -> Prose:
    runbook = "see docs/operations/close-a-leak.md"
    if not all(map(has_built_in_ca, cluster.nodes())):
        return runbook
    return "you also need " + cmd.CERT_ROTATE(ca=True) + f"; {runbook}"


def advance_ca_rotation(cluster: ClusterDirectory, confirmed: bool) -> Progress:
    """Run a CA rotation until it is complete or must wait for applications."""
    require_no_replacement(cluster)
    rotation = cluster.operations.rotations.get("ca")
    if rotation is None or next_ca(cluster.root):
        name, changes = add_ca(cluster)
        if rotation is None or rotation.new != name:
            roll_out(cluster, "Checking the nodes", Policy.EVERY_NODE)
            rotation = cluster.operations.rotations["ca"] = Rotation(new=name)
        cluster.commit(changes)
        roll_out(cluster, f"{'Checking' if rotation.announced else 'Trusting'} CA {name}", Policy.EVERY_NODE)
        if not (confirmed and rotation.announced):
            rotation.announced = True
            cluster.commit(exports := prepare_exports(cluster))
            if exports:
                say(
                    f"Give the users of each named token their directory in {cluster.root / EXPORTS_FOLDER} again."
                )
            return Progress(name, cluster.root / CA_BUNDLE)
        cluster.commit(use_ca(cluster)[1])
    ca = signing_ca(cluster.root)
    # `cert use-ca --dir NODE` may have reissued only one certificate.
    cluster.commit(renew_certificates([node for node in cluster.nodes() if not is_issued_by(node, ca)], ca))
    roll_out(cluster, "Installing certificates from the new CA", Policy.EVERY_NODE)
    cluster.commit(remove_old_cas(cluster)[1])
    roll_out(cluster, "Removing the old CA", Policy.EVERY_NODE)
    del cluster.operations.rotations["ca"]
    cluster.commit(prepare_exports(cluster))
    return Progress(rotation.new)
