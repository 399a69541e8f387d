#!/usr/bin/env bash
# One round of compare.sh: loads the gateways of three new nodes over TLS, with dw = 2.
#
#   gateway_round.sh BINARY LOAD port|http KEYS SECONDS
#
# LOAD is the program of load.c.
set -euo pipefail

DYN=$1 load=$2 protocol=$3 keys=$4 seconds=$5
# shellcheck source=ops/bench/cluster.sh
source "$(dirname "$0")/cluster.sh"

node_options=(--http 127.0.0.1:0 --redis 127.0.0.1:0)
found_cluster 3
"$DYN" bucket set port dw=2 delete_wins=true one_life=true >/dev/null
"$DYN" bucket set http dw=2 >/dev/null
token=$("$DYN" cert token bench --ca "$dir/ca" --role writer --days 1)
ports=
for node in n1 n2 n3; do
    ask event "$node" "${protocol/port/redis}"
    ports+=,${answer[0]##*:}
done
ask pids
pids=$(printf ',%s' "${answer[@]}")
"$load" "$protocol" "$keys" "$seconds" "${ports#,}" "${pids#,}" "$dir/certs/ca.pem" "$token"
