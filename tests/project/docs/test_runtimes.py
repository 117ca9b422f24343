"""The manual, the manifests and `make test-matrix` name the same runtimes."""

import re
import shutil
import subprocess

import pytest

from tests.support.source_tree import PROJECT


def found(pattern, file):
    return re.findall(pattern, (PROJECT / file).read_text(), re.MULTILINE)


def versions(runtime):
    (matrix,) = found(r"^MATRIX := (.*)", "Makefile")
    return re.findall(rf"\b{runtime}-(\S+)", matrix)


def test_the_manual_lists_the_matrix():
    rows = found(r"^\| ([\w -]+) \| (\d[\d., ]*) \|", "docs/reference/versions.md")
    names = {"Free-threaded Python": "freethreaded"}
    listed = [f"{names.get(name, name.lower())}-{each}" for name, row in rows for each in row.split(", ")]
    assert [" ".join(listed)] == found(r"^MATRIX := (.*)", "Makefile")


@pytest.mark.parametrize(
    ("runtime", "file", "pattern"),
    [
        ("python", "pyproject.toml", r'^requires-python = ">=(.*)"'),
        ("node", "clients/typescript/package.json", r'"node": ">=(.*)"'),
        ("go", "clients/go/go.mod", r"^go (.*)"),
        ("jdk", "clients/jvm/pom.xml", r"<maven.compiler.release>(\d+)"),
        ("rust", "clients/rust/Cargo.toml", r'^rust-version = "(.*)"'),
    ],
)
def test_the_matrix_begins_with_the_promised_version(runtime, file, pattern):
    assert found(pattern, file) == versions(runtime)[:1]


def test_the_matrix_has_each_python_of_the_package_and_the_image():
    assert found(r"Python :: (3\.\d+)", "pyproject.toml") == versions("python")
    (image,) = found(r"^FROM python:([\d.]+)-slim$", "Dockerfile")
    assert image in versions("python")


def test_a_runtime_cannot_be_installed_without_micromamba(tmp_path):
    (tmp_path / "basename").symlink_to(shutil.which("basename"))
    command = [shutil.which("bash"), PROJECT / ".ci/install-runtime", tmp_path / "go-1.24"]
    done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "micromamba is not on PATH" in done.stderr
