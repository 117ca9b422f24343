"""The conversion of pages for `make site`, the ways to each page, and what diagrams repeat from elsewhere."""

import re

import pytest

from tests.project.docs.pages import MANUAL, PAGES
from tests.support.new_user import PROJECT, code_blocks
from tools.site import api, console, pages

DOCS = PROJECT / "docs"
USER_PAGES = [
    *MANUAL,
    PROJECT / "UPGRADING.md",
    *(page for page in PAGES if PROJECT / "clients" in page.parents),
]


def test_links_and_nested_lists_change_only_outside_code():
    code = "```yaml\n  - calls[0](a.md)\n```\n"
    page = "- [a](a.md#top), [b](https://b.example), [c](#c)\n  - nested\n\n"
    assert pages.convert(page + code, str.upper) == (
        "- [a](A.MD#top), [b](https://b.example), [c](#c)\n    - nested\n\n" + code
    )


def test_the_attributes_of_a_rust_block_are_removed():
    assert pages.convert("```rust,no_run\nlock()\n```\n", str) == "```rust\nlock()\n```\n"


@pytest.mark.parametrize("prompt", ["$", "ops$", "a.example#"])
def test_a_command_is_not_shown_as_output(prompt):
    html = console.format_block(f"{prompt} ticketing run key -- \\\n  date\ncosts 5$ each\n", "console")
    assert re.findall(r'class="gp">(.*?)<', html) == [f"{prompt} "]
    assert re.findall(r'class="go">(.*?)<', html) == ["costs 5$ each"]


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


def linked_pages(page):
    targets = ((page.parent / link).resolve() for link in pages.links(page.read_text()))
    return [target for target in targets if target.suffix == ".md"]


def pages_of(entry):
    return (
        [page for each in entry.values() for page in pages_of(each)] if isinstance(entry, dict) else [entry]
    )


def test_the_menu_has_every_page_once():
    menu = pages.menu(PROJECT)
    assert list(menu) == ["Start", "Concepts", "Build", "Operate", "Reference"]
    listed = pages_of(menu)
    assert len(listed) == len(set(listed))
    engineering = {*PROJECT.glob("design/*.md"), *PROJECT.glob("benchmarks/**/*.md")}
    assert {*USER_PAGES, *engineering} - set(listed) == {DOCS / "index.md"}


def test_the_menu_shows_the_groups_of_the_index():
    menu = pages.menu(PROJECT)
    groups = [title for section in menu.values() for title in section if isinstance(section[title], dict)]
    assert groups == re.findall(r"^### (.*)", (DOCS / "index.md").read_text(), re.MULTILINE)
    assert DOCS / "operations/kubernetes/resize.md" in menu["Operate"]["Kubernetes"].values()


def test_the_index_describes_each_section_and_each_page():
    index = (DOCS / "index.md").read_text()
    assert re.findall(r"^## .*\n\n(?!This section is for )", index, re.MULTILINE) == []
    assert re.findall(r"^- (?!\[.+\]\(\S+\):\s+\S).*", index, re.MULTILINE) == []


def test_the_index_gives_each_reader_one_link():
    index = (DOCS / "index.md").read_text()
    assert {len(pages.links(line)) for line in index.splitlines()} == {0, 1}


def test_links_lead_from_the_readme_to_every_page():
    reached = [PROJECT / "README.md"]
    for page in reached:
        reached += set(linked_pages(page)) - set(reached)
    assert set(PAGES) - set(reached) == set()


def test_a_users_page_does_not_link_into_the_design():
    found = set()
    for page in set(USER_PAGES) - {DOCS / "index.md", DOCS / "concepts/how-we-test.md"}:
        text = page.read_text()
        found |= {f"{page.relative_to(PROJECT)}: {link}" for link in pages.links(text) if "design/" in link}
    assert sorted(found) == []


def test_one_page_says_how_to_read_each_api():
    headings = re.findall(r"^## (.*)", (DOCS / "reference/apis.md").read_text(), re.MULTILINE)
    assert headings == [reference.name for reference in api.REFERENCES]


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
    user_pages = [PROJECT / "README.md", *MANUAL]
    assert [page.name for page in user_pages if re.search("9c2d369|6077f92|5b25216", page.read_text())] == []
