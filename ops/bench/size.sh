#!/usr/bin/env bash
# Measures one large node of this checkout and one of release 0.1.2, in turns:
#
#   ops/bench/size.sh --keys 2000000
#
# The options are those of size.py. Environment:
#   DYN, OLD   the two binaries; built here as for their packages if unset
#   TMPDIR     the folder for the data
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
old=${CARGO_TARGET_DIR:-$root/target}/size-0.1.2

DYN=${DYN:-$("$root/ops/package/compile")}
if [ -z "${OLD:-}" ]; then
    mkdir -p "$old"
    git -C "$root" archive 564d461 | tar x -C "$old"
    cargo build --profile dist --locked -p dynkv-cli --manifest-path "$old/Cargo.toml" \
        --target-dir "$old/target"
    OLD=$old/target/dist/dyn
fi
exec python3 -uB "$root/ops/bench/size.py" "$DYN" "$OLD" "$@"
