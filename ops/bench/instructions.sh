#!/usr/bin/env bash
# Counts the instructions of a put and a get under callgrind: with the Rust client, at the Redis
# port and over HTTP. Fails if a count is more than 3 % above the accepted one in instructions.tsv.
# `--accept` writes the new counts there. Needs valgrind.
#
# PROFILE=dist counts with link-time optimisation. The files for `callgrind_annotate` stay in
# target/instructions.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../.."
accepted="$here/instructions.tsv"
profile=${PROFILE:-release}
target=${CARGO_TARGET_DIR:-target}
folder="$target/instructions"
if [ $# -gt 1 ] || [ "${1:---accept}" != --accept ]; then
    echo "usage: $0 [--accept]" >&2
    exit 2
fi
command -v valgrind >/dev/null || { echo "$0: valgrind is needed" >&2; exit 1; }

# Link-time optimisation would take long, and let distant changes move the counts.
cargo build --quiet --locked --profile "$profile" -p dynkv-cost \
    --config 'profile.release.lto="off"' --config profile.release.codegen-units=16
rm -rf "$folder"
mkdir -p "$folder"

# Writes the name and the instructions of each request. tests/cost/src/main.rs names the function.
count() {
    local file="$folder/$1" function=dynkv_cost::measured part=0 name requests total
    valgrind --tool=callgrind --callgrind-out-file="$file" \
        --toggle-collect=$function --dump-after=$function \
        "$target/$profile/dynkv-cost" "$1" >"$file.names" 2>"$file.log" \
        || { cat "$file.log" >&2; exit 1; }
    while IFS=$'\t' read -r name requests; do
        part=$((part + 1))
        total=$(sed -n 's/^totals: //p' "$file.$part")
        printf '%s\t%d\n' "$name" $((total / requests))
    done <"$file.names" >"$file.tsv"
}
count client &
count gateway
wait $!

if [ $# = 1 ]; then
    cat "$folder"/{client,gateway}.tsv | tee "$accepted"
    exit
fi
awk -F'\t' '
    BEGIN { printf "%-12s %10s %10s %8s\n", "request", "accepted", "now", "change" }
    NR == FNR { accepted[$1] = $2; next }
    !($1 in accepted) { print $1 " has no accepted count."; failed = 1; next }
    {
        change = ($2 / accepted[$1] - 1) * 100
        printf "%-12s %10d %10d %+6.1f %%\n", $1, accepted[$1], $2, change
        if (change > 3) { print $1 " is more than 3 % above its accepted count."; failed = 1 }
    }
    END { exit failed }
' "$accepted" "$folder"/{client,gateway}.tsv
