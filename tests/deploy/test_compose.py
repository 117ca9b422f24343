"""The generated Compose project. tests/deploy/lab runs it."""

import os
import subprocess

import pytest
import yaml

from tests.deploy.generate import deploy, init, refusal


@pytest.fixture
def directory(tmp_path):
    return init(tmp_path, ("a.locks", "b.locks", "c.locks"))


def services(directory, *options):
    return yaml.safe_load((deploy(directory, "compose", *options) / "compose.yaml").read_text())["services"]


def test_plain_up_selects_no_node_and_docker_restarts_each_one(directory):
    found = services(directory)
    assert all(service["profiles"] for service in found.values())
    del found["cli"]
    assert {(node["restart"], node["stop_signal"]) for node in found.values()} == {("always", "SIGTERM")}


def test_regenerated_file_keeps_its_image(directory):
    images = [
        services(directory, "--force", *options)["cli"]["image"] for options in ((), ("--image", "a/b:2"), ())
    ]
    assert images == ["ticketing:local", "a/b:2", "a/b:2"]


def test_mounts_are_relative_to_any_output_directory(directory, tmp_path):
    deploy(directory, "compose", "--out", str(tmp_path / "out"))
    (mount,) = yaml.safe_load((tmp_path / "out/compose.yaml").read_text())["services"]["node-2"]["volumes"]
    assert mount["source"] == "./../ticketing-cluster/node-2"


def test_regenerated_file_keeps_its_project(directory):
    names = [
        yaml.safe_load((deploy(directory, "compose", "--force", *options) / "compose.yaml").read_text())[
            "name"
        ]
        for options in ((), ("--project", "007"), ())
    ]
    assert names == ["ticketing", "007", "007"]
    assert "lower-case" in refusal(directory, "compose", "--force", "--project", "Staging")


DOCKER = """#!/bin/sh
case "$*" in
*"ps --all --quiet") echo container ;;
inspect*working_dir*) echo "$CREATED_IN" ;;
*" up "*) exit 42 ;;
esac
"""
"""The project has one stopped container. The first change ends the script."""


@pytest.mark.parametrize(
    ("created_in", "moved_from", "code"),
    [("link", "", 42), ("other", "", 1), ("gone", "", 1), ("gone", "gone", 42), ("other", "gone", 1)],
)
def test_rollout_refuses_the_containers_of_another_directory(
    directory, tmp_path, created_in, moved_from, code
):
    out = deploy(directory, "compose")
    (tmp_path / "link").symlink_to(out)
    (tmp_path / "other").mkdir()
    (tmp_path / "docker").touch(mode=0o700)
    (tmp_path / "docker").write_text(DOCKER)
    environment = {
        "PATH": f"{tmp_path}:{os.defpath}",
        "CREATED_IN": str(tmp_path / created_in),
        "MOVED_FROM": moved_from and str(tmp_path / moved_from),
    }
    done = subprocess.run([out / "rollout.sh"], env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, "--project NAME" in done.stderr) == (code, code == 1), done.stderr
