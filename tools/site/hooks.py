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
OUTSIDE_RESOURCE = re.compile(r'<(?:script|link|img|iframe)\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]*)')
INCIDENT_PAGES = [
    f"operations/{name}.md" for name in ("runbooks", "troubleshooting", "quorum-loss", "investigate-a-lock")
]
"""These rank first in a search, because the concepts and the internals use the same words."""

# In strict mode, a warning from this logger fails the build.
log = logging.getLogger("mkdocs.hooks")
_sources: dict[str, Path] = {}
"""The file in the repository behind each page, by its path in the site."""


def on_config(config: MkDocsConfig) -> None:
    sections = pages.navigation((DOCS / "index.md").read_text("utf-8"))
    sections["Reference"] += [{reference.title: reference.first_page} for reference in _references()]
    config.nav = [{"Home": "index.md"}, *({title: links} for title, links in sections.items())]


def _references() -> list[api.Reference]:
    return [reference for reference in api.REFERENCES if shutil.which(reference.tool)]


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add Mermaid, every file outside docs/ that a page links to, and the generated API references."""
    files.append(File.generated(config, MERMAID, abs_src_path=str(MERMAID_SOURCE)))
    _sources.clear()
    _sources.update({file.src_uri: DOCS / file.src_uri for file in files.documentation_pages()})
    unread = list(_sources.values())
    while unread:
        source = unread.pop()
        for link in pages.links(source.read_text("utf-8")):
            target = (source.parent / link).resolve()
            if not target.is_file() or files.get_file_from_path(path := _site_path(target)):
                continue
            content = target.read_text("utf-8")
            if target.suffix == ".md":
                unread.append(target)
            else:
                content = f"# {target.relative_to(PROJECT)}\n\n````{target.suffix[1:]}\n{content}````\n"
            _sources[path] = target
            files.append(File.generated(config, path, content=content, inclusion=InclusionLevel.NOT_IN_NAV))
    for reference in api.REFERENCES:
        if reference not in _references():
            log.info("Leaving out the %s, because %s is not installed", reference.title, reference.tool)
            continue
        with tempfile.TemporaryDirectory() as work:
            for path, generated in reference.build(Path(work)).items():
                files.append(File.generated(config, path, content=generated))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    source = _sources.get(page.file.src_uri)
    if source is None or source.suffix != ".md":
        return markdown
    if page.file.src_uri in INCIDENT_PAGES:
        page.meta["search"] = {"boost": 2}

    def relink(link: str) -> str:
        target = (source.parent / link).resolve()
        # MkDocs reports a link that is left as it is and leads nowhere.
        return get_relative_url(_site_path(target), page.file.src_uri) if target.is_file() else link

    return pages.convert(markdown, relink)


def on_post_page(html: str, page: Page, **_: object) -> str:
    for url in OUTSIDE_RESOURCE.findall(html):
        log.warning("%s loads %s from an outside host; add the file to docs/ instead", page.file.src_uri, url)
    if 'class="mermaid"' not in html:
        return html
    # The theme fetches Mermaid from an outside host unless the page has already loaded it.
    return html.replace("</head>", f'<script src="{get_relative_url(MERMAID, page.url)}"></script></head>', 1)


def _site_path(file: Path) -> str:
    """Return where the site shows a file of the repository. A source file becomes a page of its own."""
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS).as_posix()
    path = f"repository/{file.relative_to(PROJECT).as_posix()}"
    return path if file.suffix == ".md" else f"{path}.md"
