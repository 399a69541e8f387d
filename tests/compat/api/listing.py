"""Turns rustdoc's JSON into facts that a program can rely on, one line each.

A compatible addition only adds facts. Our private modules and names of parameters appear in none.

A fact names each type and trait with its modules, so that two items of one name never share a fact.

A crate also lists the items that it re-exports from our other crates.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from copy import copy
from functools import cached_property
from typing import Any

Json = Any
# The crate, the modules and the name of an item where it is defined.
ItemPath = tuple[str, ...]

IMPLEMENTS = " implements "
# Traits that programs cannot name, or that change with private fields and the compiler.
UNLISTED = {
    "Freeze",
    "StructuralPartialEq",
    "UnsafeUnpin",
    "TrivialClone",
    "UnwindSafe",
    "RefUnwindSafe",
}
STANDARD_CRATES = ("core", "alloc", "std")
# The items of the standard library that facts name without a module, by their modules.
WELL_KNOWN = {
    "boxed": {"Box"},
    "clone": {"Clone"},
    "cmp": {"Eq", "Ord", "PartialEq", "PartialOrd"},
    "convert": {"AsRef", "From", "Into", "TryFrom"},
    "default": {"Default"},
    "fmt": {"Debug", "Display"},
    "hash": {"Hash"},
    "iter": {"IntoIterator", "Iterator"},
    "marker": {"Copy", "Send", "Sized", "Sync", "Unpin"},
    "ops": {"Drop", "Fn", "FnMut", "FnOnce"},
    "option": {"Option"},
    "result": {"Result"},
    "string": {"String"},
    "vec": {"Vec"},
}
# The modules of the standard library whose submodules repeat names, such as `Iter` and `Sender`.
NESTED = {"collections", "os", "sync"}


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and content of an enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return text and f"<{text}>"


def standard_name(path: ItemPath) -> str:
    """The name of an item of the standard library.

    It leaves out submodules where it can, because they change with the compiler.
    """
    _, module, *submodules, name = path
    if name in WELL_KNOWN.get(module, ()):
        return name
    return "::".join(["std", module, *(submodules if module in NESTED else []), name])


def nearest(path: ItemPath, names: list[str]) -> str:
    """The public name that is nearest to an item's definition. A further re-export rarely is."""

    def distance(name: str) -> tuple[bool, int, str]:
        *modules, last = name.split("::")
        return last != path[-1], len(set(modules) ^ set(path[1:-1])), name

    return min(names, key=distance)


class Crate:
    def __init__(self, document: Json, ours: dict[str, Crate]) -> None:
        """`ours` must hold all our crates, by name, before any facts are listed."""
        self.index = document["index"]
        self.paths = document["paths"]
        self.root = self.index[str(document["root"])]
        self.name: str = self.root["name"]
        self.ours = ours
        # The crate whose listing gets the facts. It differs for a re-exported item.
        self.listed = self
        # The item that each name in this crate's listing stands for.
        self.meanings: dict[str, ItemPath] = {}

    def facts(self) -> set[str]:
        facts: set[str] = set()
        for name, owner, item in self.exports("", self.root):
            view = copy(owner)
            view.listed = self
            facts.update(view.item(name, item))
        return facts

    def items(self, ids: Iterable[int | None]) -> list[Json]:
        return [self.index[str(id_)] for id_ in ids if id_ is not None]

    def exports(self, prefix: str, module: Json) -> Iterator[tuple[str, Crate, Json]]:
        """The items in and below a module, each with its public name and its defining crate."""
        for entry in self.items(module["inner"]["module"]["items"]):
            use = entry["inner"].get("use")
            name = prefix + (use or entry)["name"]
            owner, item = (use and self.definition(use)) or (self, entry)
            if "module" not in item["inner"]:
                yield name, owner, item
            elif use and use["is_glob"]:
                yield from owner.exports(prefix, item)
            elif item is owner.root:
                yield name, self, entry  # A whole crate has its own listing.
            else:
                yield from owner.exports(f"{name}::", item)

    def definition(self, use: Json) -> tuple[Crate, Json] | None:
        """The item that a re-export names, with its crate. `None` if the crate is not ours."""
        if (item := self.index.get(str(use["id"]))) and not item["crate_id"]:
            return self, item
        known = self.paths.get(str(use["id"]))
        if known and (owner := self.ours.get(known["path"][0])):
            for id_, other in owner.paths.items():
                if (other["path"], other["kind"]) == (known["path"], known["kind"]):
                    return owner, owner.index[id_]
        return None

    @cached_property
    def public_names(self) -> dict[ItemPath, str]:
        """One name for each item of our crates that this crate exports or re-exports."""
        names: dict[ItemPath, list[str]] = defaultdict(list)
        for name, owner, item in self.exports("", self.root):
            if known := owner.paths.get(str(item["id"])):
                names[tuple(known["path"])].append(name)
        return {path: nearest(path, found) for path, found in names.items()}

    def name_of(self, path: ItemPath) -> str:
        """The name of a type or trait in this crate's listing."""
        if path[0] in STANDARD_CRATES:
            return standard_name(path)
        if path[0] not in self.ours:
            return "::".join(path)
        if path in self.public_names:
            return self.public_names[path]
        if name := self.ours[path[0]].public_names.get(path):
            return f"{path[0]}::{name}"
        # This item is hidden or has no public name, such as the trait that seals another.
        return f"{path[0]}::_::{path[-1]}"

    def unique_name_of(self, path: ItemPath) -> str:
        """Like `name_of`, but fails if the listing has the same name for another item."""
        name = self.name_of(path)
        other = self.meanings.setdefault(name, path)
        if other != path:
            both = f"{'::'.join(path)} and {'::'.join(other)}"
            raise ValueError(f"{both} are both {name}; teach {__file__} to tell them apart")
        return name

    def item(self, name: str, item: Json) -> Iterator[str]:
        kind, inner = tagged(item["inner"])
        match kind:
            case "use":
                yield f"{name} = {inner['source']}"
            case "function":
                header = "".join(f"{w} " for w in ("async", "unsafe") if inner["header"][f"is_{w}"])
                yield f"{name} {header}fn{self.generics(inner)}{self.signature(inner['sig'])}"
                if inner["header"]["is_const"]:
                    yield f"{name} is const"
            case "constant" | "assoc_const" | "static":
                yield f"{name} {kind}: {self.type(inner['type'])}"
            case "type_alias":
                yield f"{name} type{self.generics(inner)} = {self.type(inner['type'])}"
            case "assoc_type":
                yield f"{name} type{self.generics(inner)}{self.bounded('', inner['bounds'])}"
            case "variant":
                yield f"{name} variant"
                yield from self.fields(name, item, inner["kind"])
            case "struct":
                yield f"{name} struct{self.generics(inner)}"
                yield from self.fields(name, item, inner["kind"])
                yield from self.impls(name, inner["impls"])
            case "enum":
                yield f"{name} enum{self.generics(inner)}"
                variants = self.items(inner["variants"])
                yield from self.members(name, variants)
                if "non_exhaustive" not in item["attrs"]:
                    yield f"{name} has only {', '.join(sorted(v['name'] for v in variants))}"
                yield from self.impls(name, inner["impls"])
            case "trait":
                yield from self.trait(name, inner)
            case "macro":
                yield f"{name} macro"
            case _:
                raise ValueError(f"{name} is a {kind}; teach {__file__} to list it")

    def members(self, name: str, members: list[Json]) -> Iterator[str]:
        for member in members:
            yield from self.item(f"{name}::{member['name']}", member)

    def trait(self, name: str, trait: Json) -> Iterator[str]:
        def is_required(member: Json) -> bool:
            kind, inner = tagged(member["inner"])
            return not inner[{"function": "has_body", "assoc_const": "value"}.get(kind, "type")]

        members = self.items(trait["items"])
        required = sorted(member["name"] for member in members if is_required(member))
        yield f"{name} trait{self.generics(trait)}{self.bounded('', trait['bounds'])}"
        yield f"{name} requires only ({', '.join(required)})"
        if trait["is_dyn_compatible"]:
            yield f"{name} is dyn compatible"
        yield from self.members(name, members)
        yield from self.impls(name, trait["implementations"])

    def fields(self, name: str, item: Json, shape: Json) -> Iterator[str]:
        kind, inner = tagged(shape)
        if inner is None:
            fields, has_private = [], False
        elif kind == "tuple":
            fields, has_private = self.items(inner), None in inner
        else:
            fields, has_private = self.items(inner["fields"]), inner["has_stripped_fields"]
        for field in fields:
            yield f"{name}.{field['name']}: {self.type(field['inner']['struct_field'])}"
        # Another field would break literals and patterns.
        if not has_private and "non_exhaustive" not in item["attrs"]:
            names = ", ".join(sorted(field["name"] for field in fields))
            yield f"{name} is a unit" if inner is None else f"{name} has only ({names})"

    def impls(self, name: str, ids: list[int]) -> Iterator[str]:
        for impl in (item["inner"]["impl"] for item in self.items(ids)):
            if impl["blanket_impl"] or impl["is_negative"]:
                continue
            subject, members = self.type(impl["for"]), self.items(impl["items"])
            generics = "" if impl["is_synthetic"] else self.generics(impl)
            if impl["trait"] is None:
                context = f" in impl{generics} {subject}" if "<" in subject else ""
                for fact in self.members(name, members):
                    yield re.sub(r"\bSelf\b", subject, fact) + context
            elif impl["trait"]["path"].split("::")[-1] not in UNLISTED:
                trait = self.path(impl["trait"])
                for member in sorted(members, key=lambda member: member["name"]):
                    if assigned := member["inner"].get("assoc_type"):
                        trait += f" with {member['name']} = {self.type(assigned['type'])}"
                yield subject + IMPLEMENTS + trait + (generics and f" for{generics}")

    def signature(self, signature: Json) -> str:
        inputs = (
            ("self: " if name == "self" else "") + self.type(type_)
            for name, type_ in signature["inputs"]
        )
        return f"({', '.join(inputs)}){self.output(signature)}"

    def output(self, function: Json) -> str:
        return f" -> {self.type(function['output'])}" if function["output"] else ""

    def generics(self, owner: Json) -> str:
        parts = []
        for parameter in owner["generics"]["params"]:
            name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
            if kind == "lifetime":
                parts.append(": ".join([name, *inner["outlives"]]))
            elif kind == "const":
                parts.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                default = f" = {self.type(inner['default'])}" if inner["default"] else ""
                parts.append(self.bounded(name, inner["bounds"]) + default)
        for kind, inner in map(tagged, owner["generics"]["where_predicates"]):
            if kind == "lifetime_predicate":
                parts.append(": ".join([inner["lifetime"], *inner["outlives"]]))
            else:
                parts.append(self.bounded(self.type(inner["type"]), inner["bounds"]))
        return angled(parts)

    def bounded(self, subject: str, bounds: list[Json], separator: str = ": ") -> str:
        parts = []
        for kind, inner in map(tagged, bounds):
            if kind == "trait_bound":
                maybe = "?" if inner["modifier"] == "maybe" else ""
                parts.append(maybe + self.path(inner["trait"]))
            elif kind == "use":
                parts.append(f"use<{', '.join(tagged(each)[1] for each in inner)}>")
            else:
                parts.append(inner)
        return subject + separator + " + ".join(sorted(parts)) if parts else subject

    def path(self, path: Json) -> str:
        known = self.paths.get(str(path["id"]))
        parts = known["path"] if known else [self.name, *path["path"].split("::")]
        return self.listed.unique_name_of(tuple(parts)) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.output(inner)}"
        parts = [self.type(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            name, (kind, value) = constraint["name"], tagged(constraint["binding"])
            is_equality = kind == "equality"
            parts.append(f"{name}={self.type(value)}" if is_equality else self.bounded(name, value))
        return angled(parts)

    def type(self, type_: Json) -> str:
        kind, inner = tagged(type_)
        match kind:
            case "primitive" if inner == "never":
                return "!"
            case "generic" | "primitive" | "lifetime":
                return str(inner)
            case "const":
                return str(inner["expr"])
            case "type":
                return self.type(inner)
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                words = [inner["lifetime"], inner["is_mutable"] and "mut", self.type(inner["type"])]
                return "&" + " ".join(filter(None, words))
            case "impl_trait":
                return self.bounded("impl", inner, " ")
            case "dyn_trait":
                traits = sorted(self.path(each["trait"]) for each in inner["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "function_pointer":
                return "fn" + self.signature(inner["sig"])
            case "qualified_path":
                trait = f" as {self.path(inner['trait'])}" if inner["trait"] else ""
                return f"<{self.type(inner['self_type'])}{trait}>::{inner['name']}"
            case _:
                raise ValueError(f"a signature has a {kind}; teach {__file__} to list it")
