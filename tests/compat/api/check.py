"""Compares the libraries with the listings in this folder. `.ci/api` runs it.

Reads `cargo metadata` from standard input, and rustdoc's JSON from the target directory.
"""

import argparse
import json
import sys
from collections import defaultdict
from pathlib import Path

from listing import IMPLEMENTS, Crate

FOLDER = Path(__file__).parent


def read(path: Path) -> set[str]:
    """The facts of a listing, in which the traits of a type share a line."""
    facts: set[str] = set()
    for line in path.read_text().splitlines():
        subject, verb, traits = line.partition(IMPLEMENTS)
        facts.update(subject + verb + trait for trait in traits.split(" | "))
    return facts


def write(path: Path, facts: set[str]) -> None:
    lines: dict[str, list[str]] = defaultdict(list)
    for fact in sorted(facts):
        subject, verb, trait = fact.partition(IMPLEMENTS)
        lines[subject + verb].append(trait)
    path.write_text("".join(f"{start}{' | '.join(rest)}\n" for start, rest in lines.items()))


def offered() -> dict[str, set[str]]:
    """The facts of each package under crates/."""
    metadata = json.load(sys.stdin)
    crates: dict[str, Crate] = {}
    packages = {}
    for package in metadata["packages"]:
        for target in package["targets"]:
            if Path(package["manifest_path"]).match("crates/*/*") and "lib" in target["kind"]:
                path = Path(metadata["target_directory"], "doc", f"{target['name']}.json")
                crate = crates[target["name"]] = Crate(json.loads(path.read_bytes()), crates)
                features = {f"feature {name}" for name in package["features"]}
                packages[package["name"]] = crate, features
    return {name: crate.facts() | features for name, (crate, features) in packages.items()}


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/api")
    parser.add_argument("--record", action="store_true", help="add new items to the listings")
    record = parser.parse_args().record
    now = offered()
    listed = {path.stem: read(path) for path in sorted(FOLDER.glob("*.txt"))}
    gone = [
        f"{name}: {fact}\n"
        for name, facts in listed.items()
        for fact in sorted(facts - now.get(name, set()))
    ]
    if gone:
        sys.exit(
            f"{''.join(gone)}These items are gone or have changed. Restore them: add and "
            "deprecate instead.\nIf no program can break, delete their lines in tests/compat/api/ "
            "and run `.ci/api --record`."
        )
    for name, facts in now.items():
        if record:
            write(FOLDER / f"{name}.txt", facts)
        elif name not in listed:
            sys.exit(f"{name} has no listing; run `.ci/api --record`")
        elif added := facts - listed[name]:
            print(f"{name}: {len(added)} additions are unguarded until `.ci/api --record`")
    print(f"{len(now)} libraries offer all that is listed")


if __name__ == "__main__":
    main()
