"""No default puts a secret into a repository or an error."""

import secrets
import shutil
import subprocess

import pytest

from tests.deploy.generate import pod_hosts
from tests.support.needs import missing
from ticketing import TicketBroker
from ticketing.common.inputs.problems import without_secrets

pytestmark = pytest.mark.usefixtures("isolated")

SECRET = "q7Zr-0aVx_Kc31mPdT8yLwE5nHbU2sJgF9iOeR6tYuA"


@pytest.fixture
def staged(tmp_path):
    """Return a function that lists what `git add .` stages."""
    if not shutil.which("git"):
        missing("this test needs git")

    def git(*words):
        return subprocess.check_output(["git", "-c", "core.excludesFile=", *words], cwd=tmp_path, text=True)

    git("init", "--quiet")
    return lambda: {line.split("'")[1] for line in git("add", "--dry-run", ".").splitlines()}


def test_git_stages_secrets_only_on_purpose(run_cli, tmp_path, staged):
    (tmp_path / "k8s").mkdir()
    (tmp_path / "k8s/.gitignore").write_text("*.bak")
    deploy = "deploy kubernetes --dir c --image i:1 --files-only"
    for line in (
        f"init --dir c --host {','.join(pod_hosts())}",
        deploy,
        f"{deploy} --out k8s",
        "deploy monitoring --dir c --out watch",
    ):
        assert run_cli(*line.split())[0] == 0
    assert {"k8s/ticketing.yaml", "watch/prometheus.yml"} <= staged()
    assert not [
        name for name in staged() if name.startswith("c/") or name.endswith(("secrets.yaml", "-token"))
    ]
    assert (tmp_path / "k8s/.gitignore").read_text() == "*.bak\n/secrets.yaml\n"
    (tmp_path / "c/.gitignore").write_text("state/\n")
    (tmp_path / "k8s/.gitignore").unlink()
    assert run_cli(*f"{deploy} --out k8s".split())[0] == 0
    assert {"c/ca/ca.key", "c/deploy/kubernetes/secrets.yaml", "k8s/secrets.yaml"} <= staged()


@pytest.mark.parametrize("options", [[], ["--name", "shop"]])
@pytest.mark.parametrize("name", ["token", "#a [1]*\\ "])
def test_git_does_not_stage_a_token_that_is_written_out(run_cli, tmp_path, staged, options, name):
    assert run_cli("init", "--dir", "c")[0] == 0
    assert run_cli("token", "add", "--dir", "c", "--files-only", "--out", name, *options)[0] == 0
    assert (tmp_path / name).read_text()
    assert staged() == {".gitignore"}


@pytest.mark.parametrize("in_repository", [False, True])
def test_an_unwritable_gitignore_stops_a_token_only_in_a_repository(run_cli, tmp_path, in_repository):
    (tmp_path / "shared/.gitignore").mkdir(parents=True)  # Not even root can write this.
    if in_repository:
        (tmp_path / ".git").mkdir()
    assert run_cli("init", "--dir", "c")[0] == 0
    code, _, err = run_cli("token", "add", "--dir", "c", "--files-only", "--out", "shared/token")
    assert (code != 0, "add /token to this file" in err) == (in_repository, in_repository)
    assert (tmp_path / "shared/token").exists() != in_repository


@pytest.mark.parametrize("form", ["text", "json"])
@pytest.mark.parametrize(
    "line",
    [
        "acquire k --addr 127.0.0.1:1 --token-file {}",
        "acquire k --config {}",
        "release {}",
        "release k {}",
        "status --admin-config {}",
        "status --context {}",
        "status {}",
        "token add --from {}",
        "token remove {} --yes",
        "config check {}",
        "config check ticketing-cluster/admin.toml",
        "locks revoke {} --reason r",
        "{}",
    ],
)
def test_error_does_not_repeat_a_misplaced_secret(run_cli, tmp_path, line, form):
    run_cli("init")
    admin = tmp_path / "ticketing-cluster/admin.toml"
    if "admin.toml" in line:
        admin.write_text(f'token_file = "{SECRET}"\n' + "".join(admin.read_text().partition("\n[[")[1:]))
    code, out, err = run_cli(*line.format(SECRET).split(), "-o", form)
    assert (code != 0, "error: " in err, SECRET[8:-8] in out + err) == (True, True, False), (out, err)


def test_library_does_not_repeat_a_misplaced_secret(tmp_path):
    (tmp_path / "client.toml").write_text(f'addrs = ["127.0.0.1:1"]\ntoken_file = "{SECRET}"\n')
    with pytest.raises(Exception, match=r"q7Zr\.\.\.") as raised:
        TicketBroker.from_config(tmp_path / "client.toml")
    assert SECRET not in str(raised.value)


def test_every_generated_secret_is_hidden_and_ordinary_keys_are_not():
    for secret in (secrets.token_urlsafe(32) for _ in range(2_000)):
        assert secret[4:] not in without_secrets(f"--token-file={secret}: no such file")
    for key in ("order-123e4567-e89b-12d3-a456-426614174000-0", "f" * 64, "Seat/17", "1885904490214576"):
        assert without_secrets(key) == key
