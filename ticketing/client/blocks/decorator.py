"""A `Lock` as a decorator. The function runs under its lock or is refused: no work may outlast the call."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import functools
import inspect
import re
import string
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterable
from typing import Any

from ticketing.client.errors import InvalidInputError
from ticketing.client.options import arguments

Key = str | Callable[..., str]
Keys = tuple[Key, ...] | Callable[..., Iterable[str]]

_FUTURES = (asyncio.Future, concurrent.futures.Future)
_LAZY = (AsyncGenerator, map, filter, contextlib._GeneratorContextManagerBase)
"""Like coroutines and generators, these results run their code only when the caller uses them."""


def decorate(function: Any, keys: Keys, new_lock: Callable[[tuple[str, ...]], Any]) -> Any:
    """Wrap `function` so that each call holds `new_lock` of the keys that its arguments give."""
    if isinstance(function, staticmethod | classmethod):
        return type(function)(decorate(function.__func__, keys, new_lock))
    if inspect.isclass(function) or not callable(function):
        raise _refusal(
            function, f"cannot decorate {function!r:.80}; put `@broker.lock(KEY)` directly above a `def`"
        )
    # A worker calls the registered task, so it would never reach a wrapper around it.
    if not inspect.isroutine(function) and callable(getattr(function, "apply_async", None)):
        raise _refusal(
            function, "a Celery task would run without the lock; put `@broker.lock(KEY)` below `@app.task`"
        )
    if any(_has_body(function, test) for test in (inspect.isgeneratorfunction, inspect.isasyncgenfunction)):
        raise _refusal(
            function, "a generator would run after the lock is released; use a `with` block inside it"
        )
    parts = [] if callable(keys) else [key if callable(key) else _key_template(key, function) for key in keys]

    def lock_for(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        found = keys(*args, **kwargs) if callable(keys) else [part(*args, **kwargs) for part in parts]
        return new_lock(arguments.key_set(found))

    async def locked_async(*args: Any, **kwargs: Any) -> Any:
        async with lock_for(args, kwargs):
            return _finished(function, await function(*args, **kwargs), _LAZY)

    def locked(*args: Any, **kwargs: Any) -> Any:
        with lock_for(args, kwargs):
            return _finished(function, function(*args, **kwargs), (*_LAZY, Awaitable))

    return functools.wraps(function)(locked_async if is_async(function) else locked)


def is_async(function: Any) -> bool:
    """Return whether a function, method or callable object is defined with `async def`."""
    function = function.__func__ if isinstance(function, staticmethod | classmethod) else function
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def _has_body(function: Any, test: Callable[[object], bool]) -> bool:
    return any(map(test, (function, inspect.unwrap(function), type(function).__call__)))


def _finished(function: object, result: object, lazy: tuple[type, ...]) -> object:
    """Return the result, unless it stands for work that is still to come. Stop that work where possible."""
    if isinstance(result, _FUTURES):
        if result.done():
            return result
        result.cancel()
    elif isinstance(result, Coroutine | Generator):
        with contextlib.suppress(RuntimeError):  # it is running, or ignores GeneratorExit
            result.close()
    elif not isinstance(result, lazy):
        return result
    raise _refusal(
        function,
        f"it returned a {type(result).__name__} object, whose work would continue without the lock; "
        "await or consume it before returning, or use a `with` block",
    )


def _refusal(function: object, problem: str) -> InvalidInputError:
    return arguments.invalid("function", function, "a function or coroutine function", problem)


def _key_template(template: str, function: Callable[..., object]) -> Callable[..., str]:
    """Return a function that formats the key from the arguments of a call. Unknown fields are refused now."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # An annotation may name something that is not defined yet, such as the method's own class.
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:
        signature = inspect.signature(function)
    allowed = f"a format string whose fields are among ({', '.join(signature.parameters)})"
    try:
        fields = [field for _, field, _, _ in string.Formatter().parse(template) if field is not None]
    except (TypeError, ValueError) as error:
        raise arguments.invalid("key", template, allowed, f"{error}: {template!r}") from None
    if any(re.split(r"[.\[]", field)[0] not in signature.parameters for field in fields):
        raise arguments.invalid("key", template, allowed, f"expected {allowed}, not {template!r}")

    def key_for(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return template.format_map(bound.arguments)

    return key_for
