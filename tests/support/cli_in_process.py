"""Run operator commands in this process."""

import contextlib
import io
import json
from collections.abc import Callable

from ticketing.cli.main import main
from ticketing.common.inputs.reader import read_toml


def run(directory, command, code=0):
    """Run a command in `directory`. Return its JSON result, or everything that it printed."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.chdir(directory), contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        result = main(command.split())
    text = out.getvalue() + err.getvalue()
    assert code in (None, result), (command, result, text)
    return json.loads(out.getvalue()) if "-o json" in command else text


def exported_secret(root, name):
    (file,) = (root / "tokens" / name).glob("*.toml")
    return read_toml(file).data["token"]


RunCli = Callable[..., tuple[int, str, str]]
