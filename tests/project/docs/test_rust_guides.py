"""The Rust examples of the guide, in a new project that uses the released crate."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conformance.library import rust_library
from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.support import runbook
from tests.support.needs import missing
from tests.support.new_user import PROJECT, code_blocks
from tests.support.packages import dist, registries, run, run_on_a_cluster
from ticketing import __version__
from ticketing.operate.local.cluster import DevCluster

pytestmark = [pytest.mark.slow, pytest.mark.package]

GUIDE = "clients/rust/README.md"
# The same dependencies and target directory reuse what `make test-rust` has compiled.
TARGET = PROJECT / "clients/rust/target"
CALLS = """
    pool::train(&broker).await?;
    for _ in 0..2 {
        job::back_up(&broker, &["Anna", "Ben"]).await.unwrap();
    }
    assert!(failing_job::back_up(&broker, &["Anna"]).await.unwrap_err().is::<std::io::Error>());

    // A call of the shared broker outlives the runtime that used it first.
    let first = tokio::runtime::Runtime::new().unwrap();
    let held = first.spawn(async { shared::shared_broker()?.lock("shared").await }).await.unwrap()?;
    let waiter = tokio::spawn(shared::shared_broker()?.lock("shared").into_future());
    while broker.inspect("shared").await?.waiting == 0 {}
    tokio::task::block_in_place(|| drop(first));
    held.release().await?;
    waiter.await.unwrap()?;
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A project that has followed the installation guide."""
    if not rust_library().command:  # A built driver shows that Cargo is installed and new enough.
        missing(rust_library().missing, optional=True)
    guide = dict(reversed(code_blocks(GUIDE)))
    shop = tmp_path_factory.mktemp("rust") / "shop"
    run("cargo", "new", "--vcs", "none", shop)
    run("sh", "-ec", guide["sh"], cwd=shop, env=os.environ | {"DIST": str(dist("rust"))})
    manifest = shop / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("[dependencies]\n", guide["toml"]))
    shutil.copy(shop / f"ticketing-{__version__}/Cargo.lock", shop)
    return shop


@pytest.fixture(scope="module")
def run_example(shop):
    """Return a function that runs the guide's tests with only the given environment."""
    (install,), (tests,) = (runbook.examples(GUIDE, "Test your code", kind) for kind in ("sh", "rust,no_run"))
    (shop / "tests").mkdir()
    (shop / "tests/report.rs").write_text(tests)
    with registries():
        run("sh", "-ec", install, cwd=shop)
        built = run(
            *("cargo", "test", "--no-run", "--test", "report", "--message-format", "json"),
            *("--target-dir", TARGET),
            cwd=shop,
        )
    (program,) = re.findall(r'"executable":"([^"]*/report-[^"]*)"', built)

    def run_example(**variables):
        environment = {name: str(value) for name, value in variables.items()}
        done = subprocess.run(
            [program], capture_output=True, text=True, check=False, timeout=300, env=environment
        )
        return done.stdout + done.stderr

    return run_example


def test_the_crate_takes_a_lock_without_its_optional_dependencies(shop):
    (program,) = runbook.examples(GUIDE, "Take your first lock", "rust,no_run")
    (job,), (printed,) = (
        runbook.examples(GUIDE, "Run a scheduled job once", kind) for kind in ("rust,no_run", "text")
    )
    (shared,) = runbook.examples(GUIDE, "Share a broker between runtimes", "rust,no_run")
    (pool,), (slots,) = (
        runbook.examples(GUIDE, "Take several permits", kind) for kind in ("rust,no_run", "text")
    )
    failing_job = job.replace('"backup"', '"failing"').replace("(stdout(),", "(&mut [0u8; 0][..],")
    modules = {"job": job, "failing_job": failing_job, "shared": shared, "pool": pool}
    (shop / "src/main.rs").write_text(
        program.replace("broker.close()", CALLS + "broker.close()")
        + "".join(f"mod {name};" for name in modules)
    )
    for name, source in modules.items():
        (shop / f"src/{name}.rs").write_text(re.sub("(?m)^(?=async fn|fn)", "pub ", source))
    with registries():
        run("cargo", "build", "--target-dir", TARGET, cwd=shop)
        assert not re.search("opentelemetry|serde_json", run("cargo", "tree", "--edges", "normal", cwd=shop))
    assert re.fullmatch(
        r"fencing token \d+\n" + re.escape(slots + printed), run_on_a_cluster(TARGET / "debug/shop", cwd=shop)
    )


def test_the_crate_stays_out_of_the_commands_of_a_workspace(shop, tmp_path):
    dependencies, workspace = runbook.examples(GUIDE, "Install", "toml")
    run("cargo", "init", "--vcs", "none", "--name", "member", tmp_path)
    shutil.copytree(shop / f"ticketing-{__version__}", tmp_path / f"ticketing-{__version__}")
    manifest = tmp_path / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("[dependencies]\n", dependencies + workspace))
    run("cargo", "fmt", "--all", "--check", cwd=tmp_path)
    members = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1", cwd=tmp_path))
    assert [member["name"] for member in members["packages"]] == ["member"]


def test_the_helper_starts_its_own_nodes_and_leaves_nothing(run_example, tmp_path):
    output = run_example(
        PATH=Path(sys.executable).parent, TMPDIR=tmp_path, TICKETING_TOKEN="of-a-real-cluster"
    )
    assert "ok. 6 passed" in output, output
    assert list(tmp_path.iterdir()) == []


def test_the_helper_uses_a_running_node_without_the_command(run_example, tmp_path):
    with DevCluster(1) as cluster:
        cluster.wait_for(cluster.view, "the node", 120)
        output = run_example(PATH=tmp_path, TICKETING_TEST_CONFIG=cluster.config, TICKETING_TOKEN="other")
    assert "ok. 6 passed" in output, output


def test_the_helper_says_what_is_missing(run_example, tmp_path):
    output = run_example(PATH=tmp_path)
    assert "is not on PATH. Install the server with `uv tool install PATH`" in output, output
    output = run_example(PATH=tmp_path, TICKETING_TEST_CONFIG=tmp_path / "absent.toml")
    assert f"cannot reach the node that TICKETING_TEST_CONFIG names ({tmp_path}/absent.toml)" in output, (
        output
    )


@pytest.fixture(scope="module")
def service_command(shop):
    crate = shop / f"ticketing-{__version__}"
    service = shutil.copytree(
        SERVICES / "rust", shop.parent / "service", ignore=shutil.ignore_patterns("target")
    )
    manifest = service / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("../../../clients/rust", str(crate)))
    shutil.copy(crate / "Cargo.lock", service)
    with registries():
        run("cargo", "build", "--target-dir", TARGET, cwd=service)
    return [TARGET / "debug/box-office"]


class TestService(ServiceChecks):
    pass


def test_the_guide_quotes_the_service():
    assert_quoted(GUIDE, SERVICES / "rust/src/main.rs")
