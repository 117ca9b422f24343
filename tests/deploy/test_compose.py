"""The generated Compose project. tests/deploy/lab runs it."""

import pytest
import yaml

from tests.deploy.generate import deploy, init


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
