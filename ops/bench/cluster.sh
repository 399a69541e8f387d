# Sourced by the other shell scripts. It gives them a temporary folder, and a cluster of processes
# on loopback, which nodes.py runs.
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
