import ast
import errno
import os
from pathlib import Path

import pytest

from tests.support.source_tree import PROJECT
from ticketing.common.paths import exists, is_dir, is_file, is_symlink, lexists

CHECKS = (exists, lexists, is_file, is_dir, is_symlink)


@pytest.mark.parametrize(
    ("name", "passing"),
    [
        ("file", {exists, lexists, is_file}),
        ("folder", {exists, lexists, is_dir}),
        ("link", {exists, lexists, is_file, is_symlink}),
        ("dangling", {lexists, is_symlink}),
        ("loop", {lexists, is_symlink}),
        ("absent", set()),
        ("file/below", set()),
        ("nul\0", set()),
    ],
)
def test_checks_tell_what_a_path_is(tmp_path, name, passing):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    for link, target in {"link": "file", "dangling": "absent", "loop": "loop"}.items():
        (tmp_path / link).symlink_to(target)
    assert {check for check in CHECKS if check(tmp_path / name)} == passing


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
@pytest.mark.parametrize("check", CHECKS)
def test_unreadable_path_is_not_absent(check, code):
    class Unreadable(type(Path())):  # Root may read any real path.
        def stat(self, *, follow_symlinks=True):
            raise OSError(code, os.strerror(code))

    with pytest.raises(OSError, match=os.strerror(code)):
        check(Unreadable("client.toml"))


def test_product_never_uses_the_checks_of_pathlib():
    names = {check.__name__ for check in CHECKS}
    uses = [
        f"{file.relative_to(PROJECT)}:{node.lineno}"
        for file in (PROJECT / "ticketing").rglob("*.py")
        if any(name.encode() in file.read_bytes() for name in names)
        for node in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(node, ast.Attribute) and node.attr in names
    ]
    assert not uses, "these hide a permission error; use ticketing.common.paths"
