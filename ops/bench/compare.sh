#!/usr/bin/env bash
# Compares dynkv with etcd and Valkey on this machine, in turns and with the same workload:
#
#   ops/bench/compare.sh [BINARY...] > comparison.md
#
# Random values of 1 KiB, 64 requests in flight. In each round, each side gets new servers. First
# all keys are written, then half of the requests are gets, then all of them. The load of the Rust
# client comes from `dyn bench`. That on the Redis port, on HTTP and on the other systems comes from
# load.c, which needs a C compiler and the headers of OpenSSL.
#
# It uses the programs etcd and valkey-server on PATH, or redis-server in place of Valkey. Each
# result is added to a file as it ends. After an interruption, `table.py FOLDER` prints the tables.
#
# Environment:
#   KEYS           number of keys (200000)
#   SECONDS_EACH   duration of each phase (10)
#   ROUNDS         how often the sides alternate; the tables have medians (5)
#   DURABLE        if set, leave out the sides that sync fewer copies than they could
#   DYN            the binary, if no argument names one; built here if unset
#   RESULTS        a new folder for the results (target/bench/compare-DATE)
#   TMPDIR         the folder for the data
set -euo pipefail

keys=${KEYS:-200000}
seconds=${SECONDS_EACH:-10}
rounds=${ROUNDS:-5}
here=$(cd "$(dirname "$0")" && pwd)
DYN=${1:-${DYN:-}}
# shellcheck source=ops/bench/cluster.sh
source "$here/cluster.sh"
binaries=("${@:-$DYN}")

stop_servers() {
    # A graceful stop takes seconds, and the data is not needed.
    kill -KILL "${others[@]}"
    wait "${others[@]}" || true
    others=()
    rm -rf "$dir/data"
} 2>/dev/null

join() { local IFS=,; echo "$*"; }

# A free TCP port of loopback. If another process takes it first, the server does not start.
free_tcp_port() {
    python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'
}

wait_for() { # WHAT COMMAND...
    local what=$1
    shift
    for _ in $(seq 150); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.2
    done
    tail -n 3 "$dir"/*.log >&2 || true
    fail "$what did not start within 30 s; its log is above"
}

# record NAME COMMAND...: adds the JSON that a command prints to the rounds of the next side.
record() {
    local file
    file=$results/$((++side + 100)).rounds
    note "round $round of $rounds: $1"
    [ -e "$file" ] || echo "$1" >"$file"
    "${@:2}" >>"$file"
}

run_dynkv() { # BINARY OPTIONS...
    "$1" bench --dev --dir "$dir" --json --keys "$keys" --seconds "$seconds" --phases load,a,c \
        "${@:2}"
}

run_gateway() { # BINARY port|http
    "$here/gateway_round.sh" "$1" "$dir/load" "$2" "$keys" "$seconds"
}

run_etcd() { # [ATTEMPT]
    local attempt=${1:-1} code=0
    local client=() peer=() cluster="" i
    for i in 0 1 2; do
        client[i]=$(free_tcp_port)
        peer[i]=$(free_tcp_port)
        cluster+="${cluster:+,}e$i=http://127.0.0.1:${peer[i]}"
    done
    for i in 0 1 2; do
        # The nodes and clients share the cores. With the default timeouts, the nodes would hold
        # needless elections.
        local for_clients=http://127.0.0.1:${client[i]} for_peers=http://127.0.0.1:${peer[i]}
        etcd --name "e$i" --data-dir "$dir/data/$i" --log-level error \
            --heartbeat-interval 300 --election-timeout 3000 \
            --listen-client-urls "$for_clients" --advertise-client-urls "$for_clients" \
            --listen-peer-urls "$for_peers" --initial-advertise-peer-urls "$for_peers" \
            --initial-cluster "$cluster" >"$dir/etcd$i.log" 2>&1 &
        others+=($!)
    done
    for i in 0 1 2; do
        wait_for etcd curl --fail --noproxy '*' --max-time 5 "http://127.0.0.1:${client[i]}/health"
    done
    "$dir/load" etcd "$keys" "$seconds" "$(join "${client[@]}")" "$(join "${others[@]}")" \
        >"$dir/etcd.json" || code=$?
    stop_servers
    if [ "$code" = 0 ]; then
        cat "$dir/etcd.json"
    elif [ "$code" = 3 ] && [ "$attempt" -lt 3 ]; then
        note "repeating this round of etcd"
        run_etcd $((attempt + 1))
    else
        fail "the load on etcd has failed"
    fi
}

has_two_replicas() { [ "$("$cache-cli" "$@" info replication | grep -c state=online)" = 2 ]; }

run_redis() { # APPENDFSYNC [tls]
    local fsync=$1 ca=${2:+$dir/tls/ca.pem} port=() i
    for i in 0 1 2; do
        port[i]=$(free_tcp_port)
        mkdir -p "$dir/data/$i"
        local options=(--port "${port[i]}")
        [ -z "$ca" ] || options=(--port 0 --tls-port "${port[i]}" --tls-replication yes
            --tls-auth-clients no --tls-ca-cert-file "$ca"
            --tls-cert-file "$dir/tls/cache.pem" --tls-key-file "$dir/tls/cache.key")
        [ "$i" = 0 ] || options+=(--replicaof 127.0.0.1 "${port[0]}")
        "$cache-server" "${options[@]}" --bind 127.0.0.1 --dir "$dir/data/$i" --daemonize no \
            --save "" --appendonly yes --appendfsync "$fsync" --repl-diskless-sync-delay 0 \
            >"$dir/redis$i.log" 2>&1 &
        others+=($!)
    done
    wait_for "$cache" has_two_replicas -p "${port[0]}" ${ca:+--tls --cacert "$ca"}
    "$dir/load" redis "$keys" "$seconds" "${port[0]}" "$(join "${others[@]}")" ${ca:+"$ca"}
    stop_servers
}

cache=valkey
if ! command -v valkey-server >/dev/null && command -v redis-server >/dev/null; then cache=redis; fi
for program in python3 cc curl etcd "$cache-server" "$cache-cli" "${binaries[@]}"; do
    command -v "$program" >/dev/null || fail "$program is needed on PATH"
done
cc -O2 -Wall -Wextra -o "$dir/load" "$here/load.c" -lm -lssl -lcrypto
"$DYN" cert ca --cluster peers --dir "$dir/ca" >/dev/null
"$DYN" cert node cache --ca "$dir/ca" --out "$dir/tls" --host 127.0.0.1 >/dev/null
results=${RESULTS:-$here/../../target/bench/compare-$(date +%FT%H%M%S)}
[ ! -e "$results" ] || fail "$results exists already: name another folder in RESULTS"
mkdir -p "$results"
note "the results go to $results"

for round in $(seq "$rounds"); do
    side=0
    for binary in "${binaries[@]}"; do
        [ -n "${DURABLE:-}" ] || record "$binary, dw 1" run_dynkv "$binary" --dw 1
        record "$binary, dw 2" run_dynkv "$binary" --dw 2
        record "$binary, dw 2, Redis port" run_gateway "$binary" port
        record "$binary, dw 2, HTTP" run_gateway "$binary" http
    done
    record etcd run_etcd
    [ -n "${DURABLE:-}" ] || record "${cache^}, WAIT 1, fsync everysec" run_redis everysec
    record "${cache^}, WAIT 1, fsync always" run_redis always
    record "${cache^}, WAIT 1, fsync always, TLS" run_redis always tls
done

echo "$keys keys of 16 bytes, values of 1 KiB, 64 requests in flight, $rounds rounds."
echo "Servers and load share $(nproc) cores."
for binary in "${binaries[@]}"; do echo "$binary is $("$binary" --version)."; done
echo "$(etcd --version | sed -n 1p); $("$cache-server" --version | cut -d ' ' -f 1-3)."
echo
python3 "$here/table.py" "$results"
