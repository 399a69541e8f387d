#!/usr/bin/env bash
# Measures one large node of this checkout and one of release 0.1.1, in turns:
#
#   ops/bench/size.sh --keys 10000000
#
# The options are those of size.py. Environment:
#   DYN, OLD   the two binaries; built here if unset
#   TMPDIR     the folder for the data
#
# At this size, the engine of 0.1.1 can stop flushing. Its memory then grows by gigabytes.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}

build() { # SOURCES TARGET
    cargo build --release --locked --bin dyn --manifest-path "$1/Cargo.toml" --target-dir "$2"
}

if [ -z "${DYN:-}" ]; then
    build "$root" "$target"
    DYN=$target/release/dyn
fi
if [ -z "${OLD:-}" ]; then
    mkdir -p "$target/size"
    git -C "$root" archive 14acea5 | tar x -C "$target/size"
    build "$target/size" "$target/size/target"
    OLD=$target/size/target/release/dyn
fi
exec python3 -uB "$root/ops/bench/size.py" "$DYN" "$OLD" "$@"
