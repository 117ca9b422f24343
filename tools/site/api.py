"""Generate the API references of the libraries from their doc comments, with each language's own tool."""

import re
import subprocess
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import ticketing

PROJECT = Path(__file__).resolve().parents[2]
CLIENTS = PROJECT / "clients"

Files = dict[str, bytes]
"""Contents by their path in the site."""


class Reference(NamedTuple):
    """One library's reference."""

    name: str
    """Its heading in docs/reference/apis.md."""
    tool: str | None
    """The program that it needs, besides those that `make site` installs."""
    first_page: str
    build: Callable[[Path], Files]
    """Takes an empty directory to work in."""


def go_markdown(text: str) -> str:
    """Turn the output of `go doc -all` into Markdown, with a heading for each declaration."""
    header, _, text = text.partition("\n")
    overview, *sections = re.split(r"^(?:CONSTANTS|VARIABLES|FUNCTIONS|TYPES)$", text, flags=re.MULTILINE)
    parts = [
        f"## {header.partition(' //')[0]}",
        f"```go\n{header.partition('// ')[2]}\n```",
        _prose(overview),
    ]
    # Declarations are indented with tabs, and their comments with four spaces.
    for entry in re.split(r"^(?=(?:const|var|func|type) )", "".join(sections), flags=re.MULTILINE)[1:]:
        code, *comment = re.split(r"^(?= {4})", entry, maxsplit=1, flags=re.MULTILINE)
        if name := re.match(r"\w+ (?:\((?:\w+ )?\*?(\w+)[^)]*\) )?(\w+)", code):
            parts.append(f"### {'.'.join(filter(None, name.groups()))}")
        parts += [f"```go\n{code.strip()}\n```", _prose(textwrap.dedent("".join(comment)))]
    return "\n\n".join(filter(None, parts)) + "\n"


def _prose(comment: str) -> str:
    return re.sub(r"^# (.*)", r"**\1**", comment, flags=re.MULTILINE).strip("\n")


def _run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"cannot build an API reference: {command[0]} failed in {cwd}:\n{done.stderr}")
    return done.stdout


def _read(folder: Path, prefix: str) -> Files:
    # MkDocs would take the tools' licence files for pages.
    files = (path for path in folder.rglob("[!.]*") if path.is_file())
    return {
        f"{prefix}/{path.relative_to(folder).as_posix()}{'.txt' * (path.suffix == '.md')}": path.read_bytes()
        for path in files
    }


def _python(_: Path) -> Files:
    """Return the page that mkdocstrings fills with each module's `__all__`, the main classes first."""
    main = ["TicketBroker", "Lock", "Ticket", "Lost", "Mutex", "KeyState", "Holder", "TicketError"]
    names = main + [name for name in ticketing.__all__ if name not in (*main, "__version__")]
    page = f"# Python API\n\n::: ticketing\n    options:\n      members: {names}\n\n::: ticketing.testing\n"
    return {"api/python.md": page.encode()}


def _fencing(_: Path) -> Files:
    return {"api/fencing.md": b"# Fencing API\n\n::: ticketing.fencing\n"}


def _typescript(work: Path) -> Files:
    settings = PROJECT / "tools/site/tsconfig.json"
    _run("node_modules/.bin/typedoc", "--tsconfig", settings, "--out", work, cwd=PROJECT / ".site")
    return {f"api/typescript/{page.name}": page.read_bytes() for page in work.glob("*.md")}


def _go(_: Path) -> Files:
    sources = (
        path.relative_to(CLIENTS) for path in CLIENTS.glob("go/**/*.go") if not path.match("*_test.go")
    )
    packages = sorted({path.parent for path in sources if not {"internal", "build"} & set(path.parts)})
    sections = (go_markdown(_run("go", "doc", "-all", ".", cwd=CLIENTS / package)) for package in packages)
    return {"api/go.md": "\n".join(["# Go API\n", *sections]).encode()}


def _java(work: Path) -> Files:
    sources = [
        path for path in CLIENTS.glob("jvm/*/src/main/java/**/*.java") if "driver" not in path.parts[-3:]
    ]
    # Without Maven's class path, the types of other libraries appear by name and have no link.
    options = (
        "--ignore-source-errors",
        "-Xdoclint:none",
        "--no-platform-links",
        "-quiet",
        "-encoding",
        "UTF-8",
    )
    _run(
        "javadoc",
        "-J-XX:TieredStopAtLevel=1",
        *options,
        "-windowtitle",
        "Java API",
        "-d",
        work,
        *sources,
        cwd=CLIENTS,
    )
    return _read(work, "api/java")


def _rust(_: Path) -> Files:
    options = ("--locked", "--no-deps", "--all-features", "--quiet", "--target-dir", "target")
    _run("cargo", "doc", *options, cwd=CLIENTS / "rust")
    return _read(CLIENTS / "rust/target/doc", "api/rust")


REFERENCES = (
    Reference("Python", None, "api/python.md", _python),
    Reference("Fencing", None, "api/fencing.md", _fencing),
    Reference("TypeScript", None, "api/typescript/README.md", _typescript),
    Reference("Go", "go", "api/go.md", _go),
    Reference("Java", "javadoc", "api/java/index.html", _java),
    Reference("Rust", "cargo", "api/rust/ticketing/index.html", _rust),
)
