"""The examples of the Java and Spring guides."""

import re

from tests.support.new_user import PROJECT, code_blocks
from ticketing import __version__


def blocks(language, guide="README.md"):
    """The guide's own code, without its quotes from the example service."""
    found = code_blocks(f"clients/jvm/{guide}")
    return [text for kind, text in found if kind == language and not text.startswith("// From ")]


def spring_dependencies():
    """Exactly what the Spring guide names, in its order, as group:artifact:version:scope."""
    page = (PROJECT / "clients/jvm/spring/README.md").read_text()
    shedlock = re.search(r"ShedLock\s+(\d+\.\d+\.\d+)", page)[1]
    versions = {"ticketing": __version__, "net.javacrumbs.shedlock": shedlock}
    return [
        f"{group}:{artifact}:{versions.get(group, '')}:{'test' if 'scope `test`' in line else ''}"
        for line in page.splitlines()
        for group, artifact in re.findall(r"`([a-z.]+):([a-z-]+)`", line)
    ]
