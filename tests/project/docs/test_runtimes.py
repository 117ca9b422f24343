"""The manual, the manifests, the image and CI name the same runtimes."""

import ast
import re
import shutil
import subprocess
import sys

import pytest

from tests.support.source_tree import PROJECT


def found(pattern, file):
    return re.findall(pattern, (PROJECT / file).read_text(), re.MULTILINE)


def promised(runtime):
    (version,) = found(rf"^\| {runtime} \| ([\d.]+) \|", "docs/reference/versions.md")
    return version


@pytest.mark.parametrize(
    ("runtime", "file", "pattern"),
    [
        ("Python", "pyproject.toml", r'^requires-python = ">=(.*)"'),
        ("Python", "pyproject.toml", r"Python :: (3\.\d+)"),
        ("Python", "clients/python/pyproject.toml", r'^requires-python = ">=(.*)"'),
        ("Python", "Dockerfile", r"^FROM python:([\d.]+)-slim"),
        ("Node", "clients/typescript/package.json", r'"node": ">=(.*)"'),
        ("Node", ".ci/run", r"versions\.node\) >= (\d+)"),
        ("Go", "clients/go/go.mod", r"^go (.*)"),
        ("Go", ".ci/run", r"grep -qw go([\d.]+)"),
        ("JDK", "clients/jvm/pom.xml", r"<maven.compiler.release>(\d+)"),
        ("JDK", ".ci/run", r"javac --release (\d+)"),
        ("Rust", "clients/rust/Cargo.toml", r'^rust-version = "(.*)"'),
        ("Rust", ".ci/run", r"'rustc ([\d.]+)'"),
    ],
)
def test_a_file_requires_the_promised_version(runtime, file, pattern):
    assert set(found(pattern, file)) == {promised(runtime)}


def test_make_tells_an_old_python_which_version_it_needs(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.version_info = (3, 14, 0)")
    python = f"env PYTHONPATH={tmp_path} {sys.executable}"
    command = ["make", "-C", PROJECT, f"PYTHON={python}", f"VENV={tmp_path}/venv", "demo"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    version = promised("Python")
    assert f"needs Python {version} or newer" in done.stderr
    assert f"is 3.14. Install it, and run: make PYTHON=python{version} demo" in done.stderr
    assert not (tmp_path / "venv").exists()


def test_an_old_python_can_parse_setup_py():
    """pip runs the file before it reads `requires-python`."""
    ast.parse((PROJECT / "setup.py").read_text(), feature_version=(3, 8))


def test_a_runtime_cannot_be_installed_without_micromamba(tmp_path):
    (tmp_path / "basename").symlink_to(shutil.which("basename"))
    command = [shutil.which("bash"), PROJECT / ".ci/install-runtime", tmp_path / "mysql-8.4"]
    done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "micromamba is not on PATH" in done.stderr
