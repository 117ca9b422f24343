"""The project's Markdown pages."""

from tests.support.new_user import PROJECT

MANUAL = sorted((PROJECT / "docs").rglob("*.md"))
_OTHERS = (
    "*.md",
    "clients/*/*.md",
    "clients/jvm/*/*.md",
    "design/*.md",
    "examples/**/*.md",
    "benchmarks/*.md",
    "benchmarks/tables/*.md",
    "tests/**/README.md",
)
PAGES = [*MANUAL, *(page for pattern in _OTHERS for page in PROJECT.glob(pattern))]
