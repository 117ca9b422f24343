"""Format a decorator's key from the arguments of a call."""

from __future__ import annotations

import inspect
import re
import string
import sys
from collections.abc import Callable, Mapping
from datetime import date, time, timedelta
from enum import Enum
from pathlib import PurePath

from ticketing.client.options import arguments
from ticketing.client.options.keys import is_key, is_prefix, key_of
from ticketing.client.telemetry import ClientLogger

_FORMATTER = string.Formatter()
_UNSTABLE = re.compile(r"[<{]|\b0x[0-9a-fA-F]{6}")
"""How Python prints an object's identity, and sets and dictionaries, whose order can differ between equal values."""
_WHOLE_OBJECT = (
    "the key template %r prints a whole %s object, so two workers whose copies differ get different keys and do not "
    "exclude each other; name an ID in the template, such as {%s.id}, or pass a function that returns the key"
)


def key_template(
    template: str, function: Callable[..., object], logger: ClientLogger | None
) -> Callable[..., str]:
    """Return a function that formats the key from the arguments of a call. Unknown fields are refused now."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # An annotation may name something that is not defined yet, such as the method's own class.
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:
        signature = inspect.signature(function)
    allowed = f"a format string whose fields are among ({', '.join(signature.parameters)})"
    try:
        fields = [field for _, field, _, _ in _FORMATTER.parse(template) if field is not None]
    except (TypeError, ValueError) as error:
        raise arguments.invalid("key", template, allowed, f"{error}: {template!r}") from None
    if any(re.split(r"[.\[]", field)[0] not in signature.parameters for field in fields):
        raise arguments.invalid("key", template, allowed, f"expected {allowed}, not {template!r}")
    prefix = _text_before_fields(template)
    may_digest = bool(fields) and is_prefix(prefix)

    def key_for(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        key = template.format_map(bound.arguments)
        if is_key(key) or not may_digest:
            return key
        _check_fields(template, bound.arguments, key, logger)
        return key_of(prefix, key.removeprefix(prefix))

    return key_for


def _text_before_fields(template: str) -> str:
    prefix = ""
    for literal, field, _, _ in _FORMATTER.parse(template):
        prefix += literal
        if field is not None:
            break
    return prefix


def _check_fields(template: str, values: Mapping[str, object], key: str, logger: ClientLogger | None) -> None:
    """Refuse text that can differ for equal values. Only warn of other objects, which may never change."""
    for _, field, spec, conversion in _FORMATTER.parse(template):
        if field is None:
            continue
        value = _FORMATTER.get_field(field, (), values)[0]
        text = format(_FORMATTER.convert_field(value, conversion), (spec or "").format_map(values))
        if not _is_stable(value, text):
            problem = (
                f"{{{field}}} gives {text[:80]!r}, which can differ between workers; name an ID in the template, "
                f"such as {{{field}.id}} or {{{field}[id]}}, or pass a function that returns the key"
            )
            raise arguments.invalid("key", key, arguments.KEY_RANGE, problem)
        if logger is not None and _is_whole_object(value, text):
            logger.warn_once(_WHOLE_OBJECT, template, type(value).__name__, field)


def _is_whole_object(value: object, text: str) -> bool:
    """An ID of any class prints as one word, while a dataclass or a model lists its fields."""
    if is_key(text) or isinstance(value, str | bytes | int | PurePath | Enum | date | time | timedelta):
        return False
    if isinstance(value, list | tuple) and type(value) in (list, tuple):
        return any(_is_whole_object(each, repr(each)) for each in value)
    return True


def _is_stable(value: object, text: str) -> bool:
    if isinstance(value, str | bytes | PurePath) or not _UNSTABLE.search(text):
        return True
    if isinstance(value, Enum):
        return _is_stable(value.value, repr(value.value))
    if isinstance(value, list | tuple) and type(value) in (list, tuple):
        return all(_is_stable(each, repr(each)) for each in value)
    return False
