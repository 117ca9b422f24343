"""MkDocs hooks that let the pages stay plain Markdown, and keep the site free of outside hosts."""

import logging
import re
import shutil
import tempfile
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

from tools.site import api, pages

PROJECT = Path(__file__).resolve().parents[2]
DOCS = PROJECT / "docs"
MERMAID_SOURCE = PROJECT / ".site/mermaid.min.js"
MERMAID = "assets/javascripts/mermaid.min.js"
SEARCH_SOURCE = PROJECT / "tools/site/search.js"
SEARCH = "assets/javascripts/search-options.js"
OUTSIDE_RESOURCE = re.compile(r'<(?:script|link|img|iframe)\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]*)')
SHOWN_AS_IS = (".md", ".svg", ".png")
INCIDENT_PAGES = (
    "operations/runbooks.md",
    "operations/troubleshooting.md",
    "operations/quorum-loss.md",
    "operations/incidents/",
    "operations/investigate-a-lock.md",
    "operations/credentials/revoke-a-token.md",
)
"""These pages and folders rank first in a search, because the concepts and the design use the same words."""

# In strict mode, a warning from this logger fails the build.
log = logging.getLogger("mkdocs.hooks")
_sources: dict[str, Path] = {}
"""The file in the repository behind each page, by its path in the site."""


def on_config(config: MkDocsConfig) -> None:
    config.nav = [{"Home": "index.md"}, *_navigation(pages.menu(PROJECT))]
    config.extra_javascript.append(SEARCH)


def _navigation(menu: pages.Menu) -> list[dict[str, object]]:
    """Return a menu as MkDocs needs it. The generated API references follow the page that introduces them."""
    items: list[dict[str, object]] = []
    for title, entry in menu.items():
        items.append({title: _site_path(entry) if isinstance(entry, Path) else _navigation(entry)})
        if entry == DOCS / "reference/apis.md":
            items += [{f"{reference.name} API": reference.first_page} for reference in _references()]
    return items


def _references() -> list[api.Reference]:
    return [reference for reference in api.REFERENCES if not reference.tool or shutil.which(reference.tool)]


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the scripts, every file outside docs/ that a page links to, and the generated API references."""

    def add(path: str, content: str | bytes) -> None:
        # This only allows a page to be missing from the menu.
        files.append(File.generated(config, path, content=content, inclusion=InclusionLevel.NOT_IN_NAV))

    add(MERMAID, MERMAID_SOURCE.read_bytes())
    add(SEARCH, SEARCH_SOURCE.read_bytes())
    _sources.clear()
    for file in files.documentation_pages():
        _sources[file.src_uri] = DOCS / file.src_uri
    unread = list(_sources.values())
    while unread:
        source = unread.pop()
        for link in pages.links(source.read_text("utf-8")):
            target = (source.parent / link).resolve()
            if not target.is_file() or files.get_file_from_path(path := _site_path(target)):
                continue
            if target.suffix == ".md":
                unread.append(target)
            _sources[path] = target
            add(path, target.read_bytes() if target.suffix in SHOWN_AS_IS else _listing(target))
    for reference in api.REFERENCES:
        if reference not in _references():
            log.info("Leaving out the %s API, because %s is not installed", reference.name, reference.tool)
            continue
        with tempfile.TemporaryDirectory() as work:
            for path, generated in reference.build(Path(work)).items():
                add(path, generated)


def _listing(file: Path) -> str:
    return f"# {file.relative_to(PROJECT)}\n\n````{file.suffix[1:]}\n{file.read_text('utf-8')}````\n"


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    path = page.file.src_uri
    source = _sources.get(path)
    if source is None:
        return markdown
    if source.suffix != ".md":
        page.meta["search"] = {"exclude": True}
    elif path.startswith(INCIDENT_PAGES):
        page.meta["search"] = {"boost": 2}

    def relink(link: str) -> str:
        target = (source.parent / link).resolve()
        # MkDocs reports a link that is left as it is and leads nowhere.
        return get_relative_url(_site_path(target), path) if target.is_file() else link

    if source.suffix == ".md":
        markdown = pages.convert(markdown, relink)
    if path == "reference/apis.md":
        for reference in _references():
            heading = f"\n## {reference.name}\n"
            link = f"[Open the {reference.name} API.](../{reference.first_page})"
            markdown = markdown.replace(heading, f"{heading}\n{link}\n")
    return markdown


def on_post_page(html: str, page: Page, **_: object) -> str:
    for url in OUTSIDE_RESOURCE.findall(html):
        log.warning("%s loads %s from an outside host; add the file to docs/ instead", page.file.src_uri, url)
    if 'class="mermaid"' not in html:
        return html
    # The theme fetches Mermaid from an outside host unless the page has already loaded it.
    script = f'<script src="{get_relative_url(MERMAID, page.url)}"></script>'
    # Mermaid ignores the theme's colours, so its dark lines would vanish in dark mode.
    style = "<style>.mermaid { background: white; padding: 0.5rem }</style>"
    return html.replace("</head>", f"{script}{style}</head>", 1)


def _site_path(file: Path) -> str:
    """Return where the site shows a file of the repository. A source file becomes a page of its own."""
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS).as_posix()
    path = f"repository/{file.relative_to(PROJECT).as_posix()}"
    return path if file.suffix in SHOWN_AS_IS else f"{path}.md"
