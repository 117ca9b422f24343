"""A detached node rotates its own log."""

import os
import subprocess
import sys

import pytest

from ticketing.operate.local.log_file import BACKUPS, LOG, LOG_BYTES_MAX, last_lines

WRITES = """
import pathlib, sys
from ticketing.operate.local import log_file

log_file.LOG_BYTES_MAX = 10
folder = pathlib.Path(sys.argv[1])
log_file.adopt_log(folder, "text", "auto")
exec(sys.argv[2])
for number in range(20):
    print(f"line {number:02}", file=sys.stderr)
print("output")
"""


def write_lines(folder, first=""):
    folder.mkdir(exist_ok=True)
    with (folder / LOG).open("a") as log:
        subprocess.run([sys.executable, "-c", WRITES, folder, first], stdout=log, stderr=log, check=True)


@pytest.mark.parametrize("name", ["node", "renamed"])
def test_only_the_newest_lines_are_kept_and_stay_private(tmp_path, name):
    write_lines(tmp_path / "node", f"folder.rename(folder.with_name({name!r}))")
    logs = sorted((tmp_path / name).glob(f"{LOG}*"), reverse=True)
    assert len(logs) == BACKUPS + 1
    assert [log.read_text() for log in logs] == [
        *(f"line {number}\nline {number + 1}\n" for number in (10, 12, 14, 16)),
        "line 18\nline 19\noutput\n",
    ]
    assert {log.stat().st_mode & 0o777 for log in logs} == {0o600}


def test_a_log_that_cannot_be_rotated_loses_no_line(tmp_path):
    for number in range(1, BACKUPS + 1):
        (tmp_path / f"{LOG}.{number}").mkdir()
    write_lines(tmp_path)
    assert len((tmp_path / LOG).read_text().splitlines()) == 21


def test_a_failed_start_is_explained_although_it_rotated_the_log(tmp_path):
    (tmp_path / LOG).write_text("the reason\n")
    assert last_lines(tmp_path / LOG, start=LOG_BYTES_MAX) == "the reason"


@pytest.mark.process
def test_a_detached_node_rotates_a_full_log(cluster):
    (log := cluster.path / "node-1" / LOG).touch(0o600)
    os.truncate(log, LOG_BYTES_MAX)
    cluster.ok("node", "start", "--all", "--detach")
    assert 0 < log.stat().st_size < LOG_BYTES_MAX == log.with_name(f"{LOG}.1").stat().st_size
