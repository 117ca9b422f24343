"""The generated unit. tests/deploy/lab runs it and the install script under systemd."""

import json
import subprocess

from tests.deploy.generate import deploy, init


def test_stop_timeout_exceeds_the_wait_for_approval(tmp_path):
    directory = init(tmp_path, ("a.example", "b.example", "c.example"))
    unit = deploy(directory, "systemd") / "ticketing@.service"
    assert "\nTimeoutStopSec=60\n" in unit.read_text()
    config = directory / "node-2/node.toml"
    config.write_text(config.read_text().replace("\n[node]\n", "\n[node]\nstop_wait_s = 300\n"))
    deploy(directory, "systemd", "--force")
    assert "\nTimeoutStopSec=335\n" in unit.read_text()


def test_sandbox_does_not_hide_what_identifies_the_host_and_the_boot(tmp_path):
    directory = init(tmp_path, ("a.example", "b.example", "c.example"))
    lines = (deploy(directory, "systemd") / "ticketing@.service").read_text().splitlines()
    assert not {"ProtectHostname", "ProcSubset"} & {line.partition("=")[0] for line in lines}
    assert "CapabilityBoundingSet=" in lines


def test_the_next_steps_use_the_login_of_admin_toml(tmp_path, run_cli):
    directory = init(tmp_path, ("a.example",))
    node = '[[nodes]]\nname = "node-1"\nadmin = "a.example"\nssh = "me@alias"'
    (directory / "admin.toml").write_text(
        f'token = "t"\ntls = "off"\n{node}\n[push]\nsudo = true\nssh_options = ["-p", "2"]\n'
    )
    install, _, start = json.loads(run_cli("deploy", "systemd", "--dir", str(directory), "--json")[1])["next"]
    assert start == "ssh -p 2 me@alias sudo systemctl enable --now ticketing@node-1"
    (home := tmp_path / "host").mkdir()
    fakes = f'ssh() (cd {home} && shift 3 && "$@"); sudo() {{ echo "$@"; }}'
    assert subprocess.check_output(["sh", "-c", f"{fakes}; {install}"], text=True) == "sh install.sh\n"
    assert {path.name for path in home.iterdir()} == {"install.sh", "ticketing@.service"}
