"""The two Python distributions install in each documented way, alone or together, and work away from the checkout."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from importlib import metadata

import pytest

from tests.support.needs import missing
from tests.support.new_user import PROJECT, code_blocks
from tests.support.packages import dist, registries, run, run_on_a_cluster
from tests.support.runbook import examples
from tests.support.sampling import sample
from tests.support.source_tree import copy_paths, copy_sources
from ticketing import __version__
from ticketing.testing import TemporaryNode
from tools.dist import BuildError, build_python_distribution

pytestmark = pytest.mark.slow

CLIENT, SERVER = "ticketing-client", "ticketing-server"
README = "clients/python/README.md"
BOTH_INSTALLED = "change the line `ticketing-server` to `ticketing-client[server]`"
APPLICATION = """
import sys, saro_ticketing, ticketing, ticketing.fencing, ticketing.testing
assert ticketing.__file__.startswith(sys.prefix), ticketing.__file__
with ticketing.TicketBroker.from_config() as broker, broker.lock("seat", wait=20, lease=30):
    print(ticketing.__version__)
"""


def pip(venv, *words):
    with registries():
        return run(sys.executable, "-m", "pip", "--python", venv / "bin/python", *words, cwd=venv)


def shell_in(folder, script):
    """Run commands with this project's uv and Python."""
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]])
    with registries():
        return run(
            "sh", "-ec", script, cwd=folder, env=os.environ | {"PATH": path, "UV_PYTHON": sys.executable}
        )


def wheel(name):
    return dist("python") / f"{name.replace('-', '_')}-{__version__}-py3-none-any.whl"


def new_checkout(folder):
    """The sources as a zip archive has them: without symbolic links or git's files."""
    assert not [path for path in (PROJECT / "clients/python").iterdir() if path.is_symlink()]
    return copy_sources(folder, "clients/python")


def released_checkout(folder, commit):
    command = ["git", "-c", "safe.directory=*", "archive", commit]
    try:
        archive = subprocess.check_output(command, cwd=PROJECT, timeout=60)
    except OSError, subprocess.CalledProcessError:
        missing("this test needs git and the project's history")
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True, timeout=60)
    return folder


@pytest.fixture
def venv(tmp_path):
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    return tmp_path / "venv"


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as started:
        yield started


def installed(venv):
    return {
        found.name: found for found in metadata.distributions(path=map(str, venv.glob("lib/*/site-packages")))
    }


def compile_the_node(venv):
    """uv installs no bytecode. On a busy machine, compiling it would use up the time that a node has to start."""
    run(
        venv / "bin/python",
        "-c",
        "import ticketing.operate.local.in_process, ticketing.server.admin, ticketing.server.run",
        cwd=venv,
    )


def assert_locks(venv, node):
    options = {"cwd": venv, "env": {"TICKETING_CONFIG": str(node.config)}}
    assert run(venv / "bin/python", "-c", APPLICATION, **options) == f"{__version__}\n"
    command = (venv / "bin/python", "-m", "ticketing", "run", "job", "--", "/bin/echo", "ran")
    assert run(*command, **options) == "ran\n"


@pytest.mark.package
def test_the_client_wheel_takes_a_lock(venv):
    pip(venv, "install", "--no-compile", "--no-index", wheel(CLIENT))
    assert list(installed(venv)) == [CLIENT]
    program = examples(README, "Take a lock")[0]
    script = 'bin/python -c "$0"; bin/ticketing run job -- echo ran'
    assert run_on_a_cluster("sh", "-ec", script, program, cwd=venv) == "locked seat/12\nran\n"


@pytest.mark.package
def test_the_server_wheel_runs_a_cluster(venv):
    shell_in(venv, f"uv pip install --python bin/python {wheel(SERVER)}")
    compile_the_node(venv)
    script = """
        bin/ticketing dev --json >dev.json &
        trap "kill $!; wait" EXIT
        until [ -s dev.json ]; do kill -0 $!; sleep 0.1; done
        export TICKETING_CONFIG=$(bin/python -c 'import json; print(json.load(open("dev.json"))["config"])')
        bin/python -c "$0"
    """
    assert run("bash", "-ec", script, APPLICATION, cwd=venv) == f"{__version__}\n"
    assert len(json.loads((venv / "dev.json").read_text())["nodes"]) == 3


@pytest.mark.package
@pytest.mark.parametrize("name", [CLIENT, SERVER])
def test_a_wheel_has_exactly_the_source_files_and_requires_none_of_our_names(name, tmp_path):
    """The wheels are built from the source distributions, so this covers those too."""
    sources = copy_paths(tmp_path, "ticketing", "saro_ticketing", "pytest_ticketing")
    wanted = {path.relative_to(sources).as_posix() for path in sources.rglob("*") if path.is_file()}
    with zipfile.ZipFile(wheel(name)) as archive:
        assert wanted == {file for file in archive.namelist() if ".dist-info/" not in file}
    (found,) = metadata.distributions(path=[str(wheel(name))])
    assert [line for line in found.requires or () if "ticketing" in line and "extra ==" not in line] == []


def from_git(checkout):
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    for words in (("init",), ("add", "."), (*author, "commit", "-m", "Release")):
        run("git", *words, cwd=checkout)
    return f"ticketing-client @ git+file://localhost{checkout}#subdirectory=clients/python"


def test_a_requirements_file_installs_only_the_client(tmp_path, venv, node):
    checkout = new_checkout(tmp_path / "checkout")
    (venv / "requirements.txt").write_text(from_git(checkout))
    pip(venv, "install", "--no-compile", "-r", "requirements.txt")
    shutil.rmtree(checkout)
    assert list(installed(venv)) == [CLIENT]
    assert_locks(venv, node)


def test_mypy_sees_the_types_of_the_server(venv):
    shell_in(venv, f"uv pip install --python bin/python --no-deps {wheel(SERVER)}")
    program = (
        "import saro_ticketing, ticketing\nreveal_type((ticketing.KeyState.key, saro_ticketing.Holder.token))"
    )
    output = run(sys.executable, "-m", "mypy", "--python-executable", "bin/python", "-c", program, cwd=venv)
    assert 'Revealed type is "tuple[str, int]"' in output.replace("builtins.", "")


@pytest.fixture(scope="module", params=sample(["2abb2ef", "0817268"], ["0817268"]), ids=["1.0.0", "1.1.0"])
def old_wheels(request, tmp_path_factory):
    old = released_checkout(tmp_path_factory.mktemp("old") / "ticketing", request.param)
    shell_in(old, "uv build --wheel --out-dir dist . && uv build --wheel --out-dir dist clients/python")
    return " ".join(map(str, old.glob("dist/*.whl")))


def warning(venv):
    return subprocess.run(
        [venv / "bin/ticketing", "--version"], capture_output=True, text=True, timeout=60
    ).stderr


@pytest.mark.parametrize(
    ("installer", "first", "second"),
    [("pip", CLIENT, SERVER), ("pip", SERVER, CLIENT), ("uv", CLIENT, SERVER)],
)
def test_an_upgrade_of_both_distributions_leaves_every_file(old_wheels, venv, node, installer, first, second):
    uv = "uv pip install --python bin/python --link-mode copy --no-deps --reinstall"
    shell_in(venv, f"{uv} {old_wheels}")
    if installer == "pip":
        pip(
            venv,
            "install",
            "--no-compile",
            "--no-index",
            "--no-deps",
            "--force-reinstall",
            wheel(first),
            wheel(second),
        )
    else:
        shell_in(venv, f"{uv} {wheel(first)} {wheel(second)}")
    assert [
        file for each in installed(venv).values() for file in each.files if not file.locate().exists()
    ] == []
    assert not list(venv.glob("lib/*/site-packages/*ticketing*.p[yt]*"))
    assert_locks(venv, node)
    assert BOTH_INSTALLED in warning(venv)


@pytest.mark.exhaustive
def test_a_uv_project_with_both_distributions_follows_the_warning(tmp_path, node):
    shop = tmp_path / "shop"
    new_checkout(tmp_path / "ticketing")
    shop.mkdir()
    (shop / "pyproject.toml").write_text(
        '[project]\nname = "shop"\nversion = "1"\nrequires-python = ">=3.15"\n'
    )
    (shop / "test_shop.py").write_text(examples(README, "Test your code")[0])
    venv = shop / ".venv"

    def pytest_warns():
        compile_the_node(venv)
        output = run(venv / "bin/pytest", "-W", "error", cwd=shop)
        assert "3 passed" in output
        return BOTH_INSTALLED in output

    shell_in(shop, "uv add ../ticketing/clients/python; uv add --dev ../ticketing pytest")
    assert pytest_warns()
    shell_in(shop, next(text for _, text in code_blocks("docs/packages.md") if "uv remove" in text))
    assert not pytest_warns()
    # The guide's commands for a new project ask for the same packages.
    locked = (shop / "uv.lock").read_text()
    shell_in(shop, examples(README, "Test your code", "sh")[0])
    assert (shop / "uv.lock").read_text() == locked

    shell_in(shop, "uv sync --no-dev")
    assert (list(installed(venv)), warning(venv)) == ([CLIENT], "")
    assert_locks(venv, node)


@pytest.mark.parametrize(
    ("file", "line", "warning"),
    [
        ("setup.py", "import warnings; warnings.warn('going away', DeprecationWarning)", "going away"),
        ("MANIFEST.in", "include absent.txt", "no files found"),
    ],
)
def test_a_warning_fails_the_build(tmp_path, file, line, warning):
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "sample"\nversion = "1"\n')
    (tmp_path / "README.md").touch()
    (tmp_path / "setup.py").write_text("import setuptools; setuptools.setup()\n")
    with (tmp_path / file).open("a") as text:
        print(line, file=text)
    with registries(), pytest.raises(BuildError, match=rf"(?s){warning}.*the build printed a warning"):
        build_python_distribution(tmp_path, tmp_path / "dist")
