# Sourced by the other shell scripts. It gives them a temporary folder, ways to measure, and a
# cluster of processes on loopback, which nodes.py runs.
#
# Environment:
#   DYN      the binary; built by ops/package/compile if unset
#   TMPDIR   the folder for the data

dir=$(mktemp -d "${TMPDIR:-/tmp}/dyn-bench-XXXXXX")
answer=()
others=() # Processes other than nodes, which end with the script.
node_options=() # Further options of `dyn node start`.

note() { echo "$*" >&2; }
fail() { note "$0: $*"; exit 1; }

clean_up() {
    for pid in "${others[@]}"; do kill "$pid" 2>/dev/null || true; done
    # Without its input, nodes.py kills the nodes and ends.
    local requests=${NODES[1]:-}
    [ -z "$requests" ] || exec {requests}>&-
    wait 2>/dev/null
    rm -rf "$dir"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

DYN=${DYN:-$("$(dirname "${BASH_SOURCE[0]}")/../package/compile")}

now_ms() { date +%s%3N; }

# ask REQUEST...: passes a request to nodes.py, and puts the words of its answer into `answer`. It
# does not work in a subshell.
ask() {
    echo "$*" >&"${NODES[1]}"
    read -ra answer <&"${NODES[0]}" || fail "nodes.py has failed to carry out '$*'"
}

# found_cluster NODES: starts that many nodes and founds a cluster with them. DYN_CLUSTER is set.
# The node n1 has its data in $dir/n1, and its log in $dir/n1.log.
found_cluster() {
    local script
    script=$(dirname "${BASH_SOURCE[0]}")/nodes.py
    coproc NODES { exec python3 -B "$script" "$(command -v "$DYN")" "$dir" "${node_options[@]}"; }
    ask found "$1"
    export DYN_CLUSTER="$dir/admin.toml"
}

# start_node NUMBER: starts a node, for the first time or again, and waits until it listens.
start_node() { ask start "n$1"; }

# stop_node NUMBER SIGNAL
stop_node() { ask stop "n$1" "$2"; }

# metric NODE NAME: one figure of `dyn metrics`; empty if the node does not answer.
metric() { ("$DYN" metrics "n$1" 2>/dev/null || true) | awk -v name="dynkv_$2" '$1 == name { print $2 }'; }

# foreground SECONDS: prints p50 and p99 of gets and puts, in us, with $rate operations per second
# on $keys keys.
foreground() {
    "$DYN" bench --phases f --keys "$keys" --popularity uniform --rate "$rate" --in-flight 1000 --seconds "$1" --warm-up 1 --json 2>/dev/null |
        python3 -c '
import json, sys
latency = json.load(sys.stdin)["phases"][0]["latency_us"]
print(" ".join("{}: p50 {:.0f} p99 {:.0f} us;".format(name, of["p50"], of["p99"]) for name, of in latency.items()))'
}

# windows NAME COUNT: measures that many windows of 20 s, and keeps them for `medians`.
windows() {
    local _
    for _ in $(seq 1 "$2"); do echo "$1: $(foreground 20)" | tee -a "$dir/windows-$1"; done
}

# medians NAME: prints the medians of these windows, with the least and the greatest value.
medians() { python3 -c '
import re, statistics, sys
figures = {}
for line in open(sys.argv[2]):
    for name, p50, p99 in re.findall(r"([\w-]+): p50 (\d+) p99 (\d+) us", line):
        figures.setdefault(f"{name} p50", []).append(int(p50))
        figures.setdefault(f"{name} p99", []).append(int(p99))
for name, of in figures.items():
    print(f"{sys.argv[1]}, {len(of)} windows: {name} median {statistics.median(of):.0f} ({min(of)} to {max(of)}) us")' "$1" "$dir/windows-$1"; }
