"""Compares the arguments of a call with the annotations of its parameters.

Python would convert many wrong arguments silently: a string to a list of its letters, "no" to true,
or 0 to an absent bound. The messages show only types, because an argument may be a token.
"""

import functools
import inspect
import itertools
import operator
import ssl
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar, Union, get_args, get_origin

#: Returns the argument that the function gets. Raises TypeError.
type _Check = Callable[[Any], Any]

# The annotations for which `isinstance` is not the right test.
_TESTS: dict[Any, Callable[[Any], bool]] = {
    int: lambda value: isinstance(value, int) and not isinstance(value, bool),
    bytes: lambda value: isinstance(value, (bytes, bytearray)),
    # All floats are seconds. `ttl_text` and `connect` check their type with their range.
    float: lambda _: True,
    Iterable: lambda value: isinstance(value, Iterable) and not isinstance(value, (str, bytes)),
    # gevent replaces this class, but contexts of the former class stay usable.
    ssl.SSLContext: lambda value: hasattr(value, "wrap_bio"),
}


def checked[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Makes a function raise TypeError for an argument of the wrong type, before it begins."""
    by_name: dict[str, _Check] = {}
    by_place: list[_Check] = []
    further: _Check = _unchanged
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    for name, parameter in signature.parameters.items():
        if parameter.kind is parameter.VAR_POSITIONAL:
            advice = f": for a list, write {function.__name__}(*{name})"
            further = _check_for(f"each of {name}", parameter.annotation, advice)
            continue
        by_name[name] = _check_for(name, parameter.annotation)
        if parameter.kind is not parameter.KEYWORD_ONLY:
            by_place.append(by_name[name])
    rest = itertools.repeat(further)

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> T:
        for name, value in kwargs.items():
            kwargs[name] = by_name.get(name, _unchanged)(value)
        return function(*map(operator.call, itertools.chain(by_place, rest), args), **kwargs)

    return call


def _unchanged(value: Any) -> Any:
    return value


def _check_for(name: str, annotation: Any, advice: str = "") -> _Check:
    if isinstance(annotation, TypeVar) and annotation.__bound__:
        annotation = annotation.__bound__
    options = get_args(annotation) if get_origin(annotation) is Union else (annotation,)
    # A type variable without a bound stands for the values, which their codec checks.
    if annotation is inspect.Parameter.empty or any(isinstance(it, TypeVar) for it in options):
        return _unchanged
    kinds = [get_origin(option) or option for option in options]
    contents = [_contents_check_for(name, option) for option in options]
    wanted = " or ".join(_described(kind) for kind in kinds)
    usual = frozenset(options)

    def check(value: Any) -> Any:
        if type(value) in usual:
            return value
        for kind, check_contents in zip(kinds, contents, strict=True):
            if _TESTS[kind](value) if kind in _TESTS else isinstance(value, kind):
                return check_contents(value)
        raise TypeError(f"{name} must be {wanted}, not {type(value).__name__}{advice}")

    return check


def _contents_check_for(name: str, annotation: Any) -> _Check:
    """The check of an argument that has the right outer type."""
    kind, parts = get_origin(annotation), get_args(annotation)
    if kind is Iterable:
        item = _check_for(f"each item of {name}", parts[0])
        # The function gets the list, because the check uses up an iterator.
        return lambda items: [item(one) for one in items]
    if kind is Mapping:
        key = _check_for(f"each key of {name}", parts[0])
        value = _check_for(f"each value of {name}", parts[1])
        return functools.partial(_check_mapping, key, value)
    if kind is Callable:
        return functools.partial(_check_function, name)
    return _unchanged


def _check_mapping(check_key: _Check, check_value: _Check, mapping: Mapping[Any, Any]) -> Any:
    for key, value in mapping.items():
        check_key(key)
        check_value(value)
    return mapping


def _check_function(name: str, function: object) -> object:
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"dynkv cannot await {name}: pass an ordinary function")
    return function


def _described(kind: Any) -> str:
    names = {type(None): "None", Iterable: "a list", Mapping: "a dict", Callable: "a function"}
    return names.get(kind, kind.__name__)
