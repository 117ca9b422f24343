"""The text of a sample, as it is published today or as 1.6.0 published it."""

import re
import subprocess

from tests.support.needs import missing
from tests.support.source_tree import PROJECT

FENCING, SELL = "docs/guides/fencing.md", "docs/guides/sell"
DJANGO, DJANGO_ADMIN = f"{SELL}/django.md", f"{SELL}/django-admin.md"
MOVING, PYTHON = "docs/guides/moving.md", "clients/python/README.md"
_RELEASE_1_6 = "6fa27123"


def samples(file, text=None):
    """Return a page's code blocks, without those that quote an example. A source file is one sample."""
    text = text or (PROJECT / file).read_text()
    if not str(file).endswith(".md"):
        return [text]
    return [
        block
        for language, block in re.findall(r"(?ms)^ *```(\w*)[^\n]*\n(.*?)^ *```", text)
        if language not in ("text", "json", "mermaid") and not re.match(r".*From examples/", block)
    ]


def sample(file, contains="", text=None):
    found = [each for each in samples(file, text) if contains in each]
    assert len(found) == 1, f"{file} has {len(found)} samples that contain {contains!r}"
    return found[0]


def old_sample(file, contains=""):
    try:
        text = subprocess.check_output(["git", "show", f"{_RELEASE_1_6}:{file}"], cwd=PROJECT, text=True)
    except OSError, subprocess.CalledProcessError:
        missing("this test needs git and the project's history")
    return sample(file, contains, text)


def changed(source, old, new):
    assert old in source, f"the sample no longer contains {old!r}"
    return source.replace(old, new)
