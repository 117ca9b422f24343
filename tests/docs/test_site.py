"""The conversion of pages for `make site`, and what the diagrams, tabs and tables repeat from elsewhere."""

import re

from tests.docs.pages import MANUAL
from tests.support.new_user import PROJECT, code_blocks
from tools.site import api, pages


def test_marked_sections_become_tabs():
    page = "<!-- tabs -->\n### Rust\n\n```rust,no_run\nlock()\n```\n\n### Go\n\nText\n<!-- end tabs -->\n### After\n"
    assert pages.convert(page, str) == (
        '=== "Rust"\n\n    ```rust\n    lock()\n    ```\n\n=== "Go"\n\n    Text\n\n### After\n'
    )


def test_links_and_nested_lists_change_only_outside_code():
    code = "```yaml\n  - calls[0](a.md)\n```\n"
    page = "- [a](a.md#top), [b](https://b.example), [c](#c)\n  - nested\n\n"
    assert pages.convert(page + code, str.upper) == (
        "- [a](A.MD#top), [b](https://b.example), [c](#c)\n    - nested\n\n" + code
    )


def test_go_declarations_become_headings():
    text = (
        'package p // import "m/p"\n\nPackage p locks.\n\nTYPES\n\n'
        "type B struct {\n\tN int\n}\n    A B counts.\n\nfunc (b *B) Add(n int)\n    Add adds.\n\n    It is safe.\n"
    )
    assert api.go_markdown(text) == (
        '## package p\n\n```go\nimport "m/p"\n```\n\nPackage p locks.\n\n'
        "### B\n\n```go\ntype B struct {\n\tN int\n}\n```\n\nA B counts.\n\n"
        "### B.Add\n\n```go\nfunc (b *B) Add(n int)\n```\n\nAdd adds.\n\nIt is safe.\n"
    )


def test_the_navigation_has_every_page_once():
    docs = PROJECT / "docs"
    sections = pages.navigation((docs / "index.md").read_text())
    listed = [docs / link for links in sections.values() for link in links]
    assert sorted([docs / "index.md", *listed]) == MANUAL


def test_the_language_tabs_repeat_examples_that_other_tests_run():
    page = PROJECT / "docs/guides/libraries.md"
    sources = {*page.parent.glob("*.md"), *PROJECT.glob("clients/*/README.md")} - {page}
    # The crate's README connects by address, because it starts a cluster without a token.
    tested = "".join(source.read_text() for source in sources).replace(
        'connect(["127.0.0.1:5225"])', "from_config()?"
    )
    examples = re.findall(
        r"^```\S+\n.*?^```", page.read_text().partition("<!-- tabs -->")[2], re.MULTILINE | re.DOTALL
    )
    assert examples
    assert [example for example in examples if example not in tested] == []


def test_the_architecture_lists_every_package():
    page = (PROJECT / "design/architecture.md").read_text()
    (diagram,) = (text for kind, text in code_blocks("design/architecture.md") if kind == "mermaid")
    names = {path.parent.name for path in PROJECT.glob("ticketing/*/__init__.py")} | {
        path.stem for path in PROJECT.glob("ticketing/[a-z]*.py")
    }
    assert {name for name in names if f"\n| `{name}` |" not in page} == set()
    assert names - set(re.findall(r"\w+", diagram)) == set()


def test_one_operations_page_has_the_headings_that_an_operator_searches_for():
    """The site's search ranks by headings, and boosts only pages in this folder."""
    texts = {page.name: page.read_text() for page in MANUAL if page.parent.name == "operations"}
    for words in ("who held", "force release", "hot key"):
        found = [name for name, text in texts.items() if re.search(f"(?im)^##.*{words}", text)]
        assert found == ["investigate-a-lock.md"]


def test_user_pages_name_no_commit():
    user_pages = [PROJECT / "README.md", *(page for page in MANUAL if page.parent.name != "internals")]
    assert [page.name for page in user_pages if re.search("9c2d369|6077f92|5b25216", page.read_text())] == []
