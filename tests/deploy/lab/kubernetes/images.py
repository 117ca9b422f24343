"""Builds container images without an engine or a registry, as archives in the OCI image layout.

The images imitate the Dockerfile with `COMPILE=0`. A large layer with Debian, Python and the pinned packages is cached,
and a small layer on top of it holds the product.
"""

import hashlib
import io
import json
import re
import shutil
import tarfile

from tests.deploy.lab import layers
from tests.support.source_tree import PROJECT

REPOSITORY = "registry.example/ticketing"
PAUSE = "registry.example/pause:1"
_DOCKERFILE = (PROJECT / "Dockerfile").read_text()


def _instruction(name):
    return re.findall(rf"^{name} (.*)", _DOCKERFILE, re.MULTILINE)[-1]


_CONFIG = {
    "User": _instruction("USER"),
    "WorkingDir": _instruction("WORKDIR"),
    "Entrypoint": json.loads(_instruction("ENTRYPOINT")),
    "Cmd": json.loads(_instruction("CMD")),
    "Env": [_instruction("ENV").replace("$PATH", "/usr/local/bin:/usr/sbin:/usr/bin")],
}
# The layer leaves out the large parts that no pod uses.
_BASE = rf"""
{_instruction("RUN")}
python -m venv /opt/ticketing
grep -vE '^(mypy|ast_serialize)==' /constraints.txt > /pins.txt
/opt/ticketing/bin/pip install --no-deps --requirement /pins.txt
cd /
parts=$(echo bin etc lib* node opt sbin tmp usr)
set -f
tar -cf base.tar --exclude=usr/share/* --exclude=usr/lib/systemd \
    --exclude=usr/local/include --exclude=usr/local/share --exclude=usr/local/conda-meta --exclude=*.a \
    --exclude=libicu* --exclude=libpython* --exclude=gconv --exclude=site-packages/pip --exclude=setuptools $parts
"""
_STORE = """
echo 'version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.snapshotter.v1.aufs"]' > /etc/containerd/config.toml
containerd &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.2; done
for archive in /pause.tar /base.tar; do
    ctr --namespace k8s.io images import $archive
    rm $archive
done
ctr oci spec > /spec.json
kill $!
wait
"""


def base():
    """Return the file system layers below the product, the top one first. The top one also holds `base.tar`."""
    lower = [layers.pinned_wheels(), layers.image_python(), layers.debian()]

    def build(root):
        shutil.copy(PROJECT / "constraints.txt", root)
        layers.in_overlay(lower, root, _BASE, "--net")

    return [layers.cached("image", (_BASE, [layer.name for layer in lower]), build), *lower]


def store():
    """Return a state directory of containerd that has the pause image and the large layer.

    Workers share its layers, because unpacking the layer takes each of them ten seconds.
    """
    top, programs, debian = base()[0], layers.kubernetes(), layers.debian()

    def build(root):
        pause = io.BytesIO()
        with tarfile.open(fileobj=pause, mode="w", dereference=True) as layer:
            layer.add(programs / "usr/bin/catatonit", "catatonit")
        large = (top / "base.tar").read_bytes()
        (root / "layer.json").write_text(json.dumps(_describe("layer.v1.tar", large)))
        _save(root / "base.tar", {f"{REPOSITORY}:base": {}}, large)
        _save(
            root / "pause.tar",
            {PAUSE: {"User": "65535", "Entrypoint": ["/catatonit", "-P"]}},
            pause.getvalue(),
        )
        layers.in_overlay([programs, debian], root, _STORE, "--net")

    return layers.cached("store", (top.name, programs.name, _STORE), build)


def save(archive, root, tags, commit=None):
    """Install the working tree or a commit in `root`, pack it as `product.tar` there, and write an image for each tag.

    `tags` maps each tag to further environment variables.
    """
    layers.copy_source(root / "src", commit)
    layers.in_overlay(
        base(), root, "/opt/ticketing/bin/pip install --no-deps --no-build-isolation /src", "--net"
    )
    layers.run("tar", "-cf", "product.tar", "opt", cwd=root)
    images = {
        f"{REPOSITORY}:{tag}": _CONFIG | {"Env": [*_CONFIG["Env"], *variables], "Labels": {"tag": tag}}
        for tag, variables in tags.items()
    }
    large = json.loads((store() / "layer.json").read_text())
    _save(archive, images, (root / "product.tar").read_bytes(), [large])


def _describe(kind, data):
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(data)}


def _save(archive, images, layer, below=()):
    """Write images with one layer. `below` describes further layers, which the importer must already have."""
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def add(kind, data):
        description = _describe(kind, data)
        files[f"blobs/{description['digest'].replace(':', '/')}"] = data
        return description

    parts, manifests = [*below, add("layer.v1.tar", layer)], []
    common = {
        "os": "linux",
        "architecture": layers.run("dpkg", "--print-architecture").strip(),
        "rootfs": {"type": "layers", "diff_ids": [part["digest"] for part in parts]},
    }
    for name, config in images.items():
        described = add("config.v1+json", json.dumps(common | {"config": config}).encode())
        manifest = json.dumps({"schemaVersion": 2, "config": described, "layers": parts}).encode()
        manifests.append(
            add("manifest.v1+json", manifest) | {"annotations": {"io.containerd.image.name": name}}
        )
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": manifests}).encode()
    with tarfile.open(archive, "w") as output:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            output.addfile(entry, io.BytesIO(data))
