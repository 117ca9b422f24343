"""A named tuple, a dataclass or a struct evaluates its fields' annotations, and so loads a lazy import at once."""

import ast

from tests.support.source_tree import PROJECT


def fields_with_lazy_types(source):
    module = ast.parse(source)
    imports = [node for node in module.body if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy]
    lazy = {alias.asname or alias.name.partition(".")[0] for node in imports for alias in node.names}
    classes = [node for node in module.body if isinstance(node, ast.ClassDef)]
    fields = [node for each in classes for node in each.body if isinstance(node, ast.AnnAssign)]
    return [
        ast.unparse(field)
        for field in fields
        if any(isinstance(name, ast.Name) and name.id in lazy for name in ast.walk(field.annotation))
    ]


def test_no_field_names_a_lazy_import():
    assert fields_with_lazy_types("lazy from a import B\nclass C(NamedTuple):\n  d: list[B]") == [
        "d: list[B]"
    ]
    sources = {path: path.read_text() for path in (PROJECT / "ticketing").rglob("*.py")}
    found = {
        path: fields
        for path, text in sources.items()
        if "lazy " in text and (fields := fields_with_lazy_types(text))
    }
    assert not found, "annotate these fields with a `type` alias, which Python does not evaluate"
