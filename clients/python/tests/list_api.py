"""Prints the public interface, one fact a line. The Rust tests compare it with their pins."""

import dataclasses
import inspect
import sys
from unittest import mock

# The names do not depend on the parser, so the Rust tests need not install it.
sys.modules["httptools"] = mock.Mock()

import dynkv
import dynkv.aio

# Programs get these from `connect` and `bucket`, or define their own.
NOT_CONSTRUCTED = (dynkv.Bucket, dynkv.Store, dynkv.Codec)
NOT_CONSTRUCTED += (dynkv.Event, dynkv.Fields, dynkv.Map, dynkv.Watch)


def show_function(name, function):
    parameters = inspect.signature(function).parameters.values()
    required = [one.name for one in parameters if one.default is one.empty]
    print(f"{name}: requires ({', '.join(required)})")
    for at, one in enumerate(parameters):
        place = "keyword" if one.kind is one.KEYWORD_ONLY else f"{one.kind.description} {at}"
        default = getattr(one.default, "content_type", repr(one.default))
        print(f"{name}: {place} {one.name}" + ("" if one.default is one.empty else f"={default}"))


def show_class(name, kind):
    if issubclass(kind, Exception):
        for base in kind.__mro__[1:-2]:
            print(f"{name}: is {base.__name__}")
    if dataclasses.is_dataclass(kind):
        for field in dataclasses.fields(kind):
            if not field.name.startswith("_"):
                print(f"{name}: attribute {field.name}")
    for member, _ in inspect.getmembers(kind, lambda member: isinstance(member, property)):
        print(f"{name}: attribute {member}")
    special = ["__enter__", "__exit__"] + ([] if kind in NOT_CONSTRUCTED else ["__init__"])
    for member, function in inspect.getmembers(kind, inspect.isfunction):
        if member in special or not member.startswith("_"):
            show_function(f"{name}.{member}", function)


def main():
    for name in dynkv.__all__:
        item = getattr(dynkv, name)
        print(f"dynkv: {name}")
        if inspect.isclass(item):
            show_class(name, item)
        elif inspect.isfunction(item):
            show_function(name, item)
        else:
            print(f"{name}: content_type {item.content_type}")
    show_function("aio.connect", dynkv.aio.connect)
    for name in dynkv.aio.__all__:
        print(f"dynkv.aio: {name}")
    errors = [dynkv.RequestError(""), dynkv.SiblingsError("", [], "")]
    errors.append(dynkv.BatchError({"": errors[0]}))
    for instance in [*errors, dynkv.connect().bucket("b")]:
        for attribute in vars(instance):
            if not attribute.startswith("_"):
                print(f"{type(instance).__name__}: attribute {attribute}")


if __name__ == "__main__":
    main()
