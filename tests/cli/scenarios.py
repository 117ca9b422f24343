"""Exit-code scenarios: each prepares a situation and returns the arguments for its command."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import pytest


class Setup(NamedTuple):
    """What a scenario starts with: fake admin APIs of three healthy nodes and an empty directory."""

    admin: Any
    folder: Path
    patch: pytest.MonkeyPatch


class Scenarios:
    """A registry of scenarios. `json_keys` lists the keys that each command's JSON result must have."""

    def __init__(self, json_keys):
        self._json_keys = json_keys
        self._cases = []

    def __call__(self, command, code):
        def register(prepare):
            for as_json in (False, True) if command in self._json_keys else (False,):
                name = f"{command}-{code}-{'json' if as_json else 'text'}"
                self._cases.append(pytest.param(command, code, prepare, as_json, id=name))
            return prepare

        return register

    def needs_admin_api(self, command, *arguments):
        """Register exit code 7 (no node responds) and 8 (wrong admin token)."""

        @self(command, 7)
        def _(s):
            s.admin.statuses(None, None, None)
            return arguments

        @self(command, 8)
        def _(s):
            s.admin.tokens = {"another"}
            return arguments

    def as_test(self):
        """Return a test function that runs every scenario, with text and with JSON output."""

        @pytest.mark.parametrize(("command", "code", "prepare", "as_json"), self._cases)
        def test(fake_admin, run_cli, tmp_path, monkeypatch, command, code, prepare, as_json):
            arguments = prepare(Setup(fake_admin, tmp_path, monkeypatch))
            actual, out, err = run_cli(*command.split(), *(["--json"] if as_json else []), *arguments)
            assert actual == code, (out, err)
            assert "Traceback" not in err
            assert "error: unexpected" not in err
            assert out or (code and ("error: " in err or "warning: " in err))
            if not as_json:
                assert not out.startswith("{")
                return
            assert out
            for result in map(json.loads, out.splitlines()):
                assert self._json_keys[command] <= set(result) or result["error"]["exit_code"] == code

        return test
