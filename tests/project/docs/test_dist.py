"""The version, checksums and SBOM of a release."""

import json
import os
import re
import tempfile
from pathlib import Path

import pytest

from tests.support.new_user import PROJECT
from tests.support.packages import registries, run
from tools import version
from tools.dist import CHECKSUMS, SBOM, BuildError, compiled


def test_every_manifest_and_sample_has_the_version():
    assert list(version.outdated()) == [], "run `make docs`"


@pytest.fixture
def release():
    if "TESTS_DIST" not in os.environ:
        pytest.skip("only `make dist` writes the checksums and the SBOM")
    return Path(os.environ["TESTS_DIST"])


@pytest.mark.slow
@pytest.mark.package
def test_the_checksums_cover_the_files_that_the_manual_lists(release):
    checked = re.findall(
        r"(?m)^(.+): OK$",
        run("sha256sum", "--check", CHECKSUMS, cwd=release, env=os.environ | {"LC_ALL": "C"}),
    )
    listed = re.findall(
        r"`(ticketing\S+\.(?:whl|gz|tgz|crate|json))`", (PROJECT / "docs/packages.md").read_text()
    )
    assert set(checked) == {file.name for file in release.iterdir()} - {CHECKSUMS}
    assert {re.sub(r"(?<=-cp315-cp315-).+(?=\.whl)", "PLATFORM", name) for name in checked} == set(listed)


@pytest.mark.slow
def test_a_wheel_that_was_not_compiled_fails_the_build(tmp_path, monkeypatch):
    monkeypatch.setenv("CC", "/absent/cc")
    with registries(), pytest.raises(BuildError, match=r"(?s)/absent/cc is not installed.*was not compiled"):
        compiled(tmp_path / "work", tmp_path)
    assert list(tmp_path.glob("*.whl")) == []


@pytest.mark.slow
@pytest.mark.package
def test_the_sbom_lists_the_packages_and_their_dependencies(release):
    text = (release / SBOM).read_text()
    found = {component.get("purl", "").partition("@")[0] for component in json.loads(text)["components"]}
    wanted = """
        pypi/ticketing-server pypi/ticketing-client pypi/aiohttp cargo/ticketing cargo/rustls npm/ticketing-client
        npm/smol-toml golang/github.com/BurntSushi/toml maven/ticketing/ticketing-client
    """
    assert {f"pkg:{name}" for name in wanted.split()} - found == set()
    # This jar does not name its group, so Syft guesses one.
    assert any(name.endswith("/jtoml-all") for name in found)
    assert [path for path in (tempfile.gettempdir(), str(PROJECT)) if f"{path}/" in text] == []
