"""Builds the read-only layers of the machines' root file system. Only this module uses the network.

Whatever does not depend on the checkout is cached. Delete the cache to get newer packages.
"""

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.own_network import shared_network
from tests.support.source_tree import PROJECT, copy_sources

CACHE = Path(os.environ.get("TICKETING_TESTS_CACHE", "/var/cache/ticketing-tests"))
RELEASE = "bookworm"
PACKAGES = "ca-certificates,dbus,iproute2,openssh-client,openssh-server,sudo,systemd,systemd-sysv"
COMPOSE = "docker-compose=5"
KUBELET_PACKAGES = "catatonit containerd containernetworking-plugins runc"
KUBERNETES = (
    *(f"kubernetes-{part}=1.34" for part in ("client", "node", "server")),
    *("kubernetes-helm=4", "coredns", "etcd"),
)
_DOCKER = """
apt-get install -y -qq --no-install-recommends docker.io
apt-get clean
mkdir -p /usr/local/lib/docker/cli-plugins
ln -s /opt/compose/bin/docker-compose /usr/local/lib/docker/cli-plugins
"""
_COMPILER = r"""
mkdir -p /added/srv/debs /added/etc/apt
apt-get install -y -qq --no-install-recommends --download-only gcc libc6-dev
cd /added/srv/debs
for deb in /var/cache/apt/archives/*.deb; do
    name=$(dpkg-deb --field "$deb" Package).deb
    mv "$deb" $name
    dpkg-deb --field $name
    printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' $name $(stat -c %s $name) "$(sha256sum $name)"
done > Packages
echo 'deb [trusted=yes] file:/srv/debs ./' > /added/etc/apt/sources.list
"""
# The kernel is only unpacked, because its installation would build an initramfs, which the machines do not need.
_KERNEL = """
apt-get install -y -qq --no-install-recommends chrony kmod
systemctl disable chrony
cd /tmp
apt-get download -qq $(apt-cache depends linux-image-cloud-amd64 | grep -o 'linux-image-[0-9].*')
dpkg-deb --fsys-tarfile linux-image-*.deb | tar -xC / --keep-directory-symlink
rm linux-image-*.deb
depmod $(ls /lib/modules)
apt-get clean
"""


def run(*words, **options):
    done = subprocess.run(words, capture_output=True, text=True, timeout=1200, check=False, **options)
    assert done.returncode == 0, f"{words}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def write(root, files):
    """Write files by their absolute paths under `root`. Scripts become executable."""
    for name, text in files.items():
        path = root / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if text.startswith("#!") else 0o644)


@contextlib.contextmanager
def locked():
    """Keep the other test processes out."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cached(name, inputs, build):
    """Return the directory that `build` fills. An interrupted build is never used."""
    path, draft = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:8]}", CACHE / "draft"
    with locked():
        if not path.exists():
            shutil.rmtree(draft, ignore_errors=True)
            draft.mkdir()
            with shared_network():
                build(draft)
            draft.rename(path)
    return path


def in_overlay(lower, upper, script, *namespaces):
    """Run a script in the `lower` layers, and keep its changes in `upper`."""
    work = upper.with_name(f"{upper.name}.work")
    for name in ("work", "root"):
        (work / name).mkdir(parents=True, exist_ok=True)
    enter = (
        f"mount -t overlay overlay -o lowerdir={':'.join(map(str, lower))},upperdir={upper},workdir=work root"
        ' && mount -t proc proc root/proc && exec chroot root sh -ec "$0"'
    )
    environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive"}
    try:
        run(
            "unshare",
            "-mpf",
            "--kill-child",
            *namespaces,
            "sh",
            "-c",
            enter,
            script,
            cwd=work,
            env=environment,
        )
    finally:
        shutil.rmtree(work)


def debian():
    """Debian with systemd and sshd, from debootstrap's default mirror or `DEBIAN_MIRROR`."""

    def build(root):
        mirror = os.environ.get("DEBIAN_MIRROR", "").split()
        options = ("--variant=minbase", f"--include={PACKAGES}")
        run("unshare", "-mpf", "--kill-child", "debootstrap", *options, RELEASE, root, *mirror)
        shutil.rmtree(root / "var/cache/apt/archives")

    return cached("debian", (RELEASE, PACKAGES), build)


def _source(name, commit):
    if not commit:
        return (PROJECT / name).read_text()
    return run("git", "-c", "safe.directory=*", "show", f"{commit}:{name}", cwd=PROJECT)


def python_version(commit=None):
    """Return the version of Python in the Dockerfile of the working tree, or of a commit."""
    return re.search(r"FROM python:([\d.]+)-slim", _source("Dockerfile", commit))[1]


def wheels():
    """Lets `pip install .` work without a network."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())
    wanted = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    python = python_version()
    return cached("wheels", (python, wanted), lambda root: _download_wheels(root, python, *wanted))


def pinned_wheels(commit=None):
    """Lets the Dockerfile get its pinned packages without a network."""
    python, pins = python_version(commit), _source("constraints.txt", commit)

    def build(root):
        _download_wheels(root, python, "--no-deps", *re.findall(r"(?m)^\w.*", pins))

    return cached("pinned", (python, pins), build)


def image_python(commit=None):
    """The Dockerfile's version of Python, in /usr/local as in the real base image."""
    python = python_version(commit)
    return cached("python", python, lambda root: _from_conda_forge(root, "/usr/local", f"python={python}"))


def host_python():
    """Python where install.md installs it on Debian 12."""
    python = python_version()

    def build(root):
        _from_conda_forge(root, "/opt/python", f"python={python}")
        (root / "usr/local/bin").mkdir(parents=True)
        (root / f"usr/local/bin/python{python}").symlink_to(f"/opt/python/bin/python{python}")

    return cached("host-python", python, build)


def _from_conda_forge(root, prefix, *packages):
    if not shutil.which("micromamba"):
        pytest.fail(f"the lab needs micromamba on PATH, to install {' '.join(packages)} from conda-forge")
    place = ("--prefix", f"{root}{prefix}", "--relocate-prefix", prefix)
    run("micromamba", "create", "--yes", *place, "--override-channels", "--channel", "conda-forge", *packages)


def _download_wheels(root, python, *wanted):
    options = ("--python-version", python, "--only-binary", ":all:", "--dest", root / "srv/wheels")
    run(sys.executable, "-m", "pip", "download", *options, *wanted)
    write(root, {"/etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n"})


def compiler():
    """A local Debian repository, from which the Dockerfile installs the C compiler."""
    base = debian()

    def build(root):
        _with_apt(base, root / "scratch", _COMPILER)
        (root / "scratch/added").rename(root / "files")
        shutil.rmtree(root / "scratch")

    return cached("compiler", (base.name, _COMPILER), build) / "files"


def _with_apt(base, upper, script):
    write(upper, {name: Path(name).read_text() for name in ("/etc/hosts", "/etc/resolv.conf")})
    in_overlay([base], upper, f"mkdir -p /var/cache/apt/archives/partial; apt-get update -qq; {script}")


def docker():
    """Docker from Debian, and Compose from conda-forge, because Debian 12 has only version 1."""
    base = debian()

    def build(root):
        _from_conda_forge(root, "/opt/compose", COMPOSE)
        _with_apt(base, root, _DOCKER)

    return cached("docker", (base.name, _DOCKER, COMPOSE), build)


def kubernetes():
    """containerd from Debian, and Kubernetes and Helm from conda-forge in /opt/kubernetes."""
    base = debian()

    def build(root):
        _from_conda_forge(root, "/opt/kubernetes", *KUBERNETES)
        _with_apt(
            base, root, f"apt-get install -y -qq --no-install-recommends {KUBELET_PACKAGES}; apt-get clean"
        )

    return cached("kubernetes", (base.name, KUBELET_PACKAGES, KUBERNETES), build)


def kernel():
    """Debian's kernel for virtual machines, and chrony, which does not start by itself."""
    base = debian()
    return cached("kernel", (base.name, _KERNEL), lambda root: _with_apt(base, root, _KERNEL))


def copy_source(target, commit=None):
    """Copy what an installation needs, from the working tree or from a commit."""
    if not commit:
        copy_sources(target, "Dockerfile", ".dockerignore")
        return
    target.mkdir(parents=True)
    pack = f"git -c safe.directory='*' archive {commit}"
    run("bash", "-c", f'set -o pipefail; {pack} | tar -xC "$0"', target, cwd=PROJECT)


def installed(root, commands, commit=None):
    """Run the installation commands in a checkout, once for all machines. Return all layers, the top one first.

    A commit is installed with the Python of its own image, and with its own pins.
    """
    lower = [wheels(), host_python(), debian()]
    if commit:
        lower = [pinned_wheels(commit), image_python(commit), *lower]
        commands = commands.replace(f"python{python_version()}", f"python{python_version(commit)}")
    copy_source(root / "srv/checkout", commit)
    in_overlay(lower, root, f"cd /srv/checkout\n{commands}", "--net")
    return [root, *lower]
