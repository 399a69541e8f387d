#!/usr/bin/env bash
# Counts the instructions of a put and a get under callgrind and prints the change against the
# accepted figures in instructions.tsv beside this script. `--accept` writes the new figures there.
# PROFILE=dist counts them with link-time optimisation. Needs valgrind.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../.."
accepted="$here/instructions.tsv"
profile=${PROFILE:-release}
keys=1600

# Link-time optimisation would take long, and let distant changes move the counts.
cargo build --quiet --locked --profile "$profile" -p dynkv-sim \
    --config 'profile.release.lto="off"' --config profile.release.codegen-units=16
target=${CARGO_TARGET_DIR:-target}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

# Instructions of one request. The names of the functions are in tests/sim/src/cost.rs.
count() {
    valgrind --tool=callgrind --callgrind-out-file="$folder/out" \
        --toggle-collect="dynkv_sim::cost::measured_$1" \
        "$target/$profile/dynkv-sim" cost --keys "$keys" >"$folder/log" 2>&1 \
        || { cat "$folder/log" >&2; exit 1; }
    sed -n "s/.*Collected : \([0-9]*\).*/\1/p" "$folder/log" \
        | awk -v keys="$keys" -v name="$1" '$1 > 0 { printf "%s\t%d\n", name, $1 / keys }'
}
measured=$(count puts && count gets)
if [ "$(wc -l <<<"$measured")" != 2 ]; then
    printf '%s\ncallgrind counted nothing:\n' "$measured" >&2
    cat "$folder/log" >&2
    exit 1
fi

if [ "${1:-}" = --accept ]; then
    printf '%s\n' "$measured" >"$accepted"
    printf 'accepted:\n%s\n' "$measured"
    exit
fi
printf '%-8s %14s %14s %8s\n' request accepted now change
while IFS=$'\t' read -r name now; do
    before=$(awk -F'\t' -v name="$name" '$1 == name { print $2 }' "$accepted")
    change=$(awk -v now="$now" -v before="${before:-$now}" \
        'BEGIN { printf "%+.1f %%", (now / before - 1) * 100 }')
    printf '%-8s %14s %14s %8s\n' "$name" "${before:-none}" "$now" "$change"
done <<<"$measured"
