"""Compares the libraries with the listings in this folder. `.ci/api` runs it.

Reads `cargo metadata` from standard input, and rustdoc's JSON from the target directory.
With DYNKV_RECORD, writes the listings instead.
"""

import json
import os
import sys
from collections import defaultdict
from pathlib import Path

from listing import IMPLEMENTS, Crate

FOLDER = Path(__file__).parent
# The crates that the README offers for use without the others, and the client.
GUARDED = ("client", "gossip", "merkle", "quorum", "ring", "state", "vclock")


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


def libraries() -> dict[str, tuple[Crate, set[str]]]:
    """The library of each package under crates/, and the facts about its features."""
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
    return packages


def main() -> None:
    packages = libraries()
    lost: list[str] = []
    for name in GUARDED:
        crate, features = packages[f"dynkv-{name}"]
        facts = crate.facts() | features
        path = FOLDER / f"dynkv-{name}.txt"
        if "DYNKV_RECORD" in os.environ:
            write(path, facts)
        lost += (f"{path.stem}: {fact}\n" for fact in sorted(read(path) - facts))
    if lost:
        sys.exit(
            f"{''.join(lost)}These items are gone or have changed. If that is deliberate, run "
            "`.ci/record`, and give users a step in CHANGELOG.md."
        )


if __name__ == "__main__":
    main()
