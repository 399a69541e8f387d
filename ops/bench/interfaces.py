#!/usr/bin/env python3
"""Times each operation through each interface, with a small and a large input, beside Valkey.

ops/bench/interfaces.py [DYN]... [--rows ROW...] [--columns COLUMN...] [--sizes N...]

Each binary gets three node processes with TLS, and one call at a time. The binaries take turns.
Valkey has TLS and two replicas, syncs each write, and waits for one replica. A cell has the wall
time, and then the CPU time of the client plus that of the servers. They are in µs for one call, or
for one key where the size counts keys. Each call of `dyn` starts a process. The column Rust is
`dyn bench`, which has 64 requests in flight where the size counts keys.

Needs Linux, valkey-server, and the Python packages grpcio-tools, httptools and redis.
"""

import argparse
import base64
import http.client
import importlib
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from itertools import batched, chain, product
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from statistics import median
from typing import Any, NamedTuple

import redis
from app_speed import start
from nodes import HTTP, ROOT, START_S, Nodes, binary, cluster

sys.path += [str(ROOT / "clients/python/src"), str(ROOT / "crates/http/proto")]
import dynkv

SIZES = {"bytes": [137, 313_000], "fields": [23, 900], "calls": [3, 230], "keys": [130, 13_000]}
#: The unit of each row's size. The rows of READS change nothing, so their cells share a bucket.
READS = {"get": "bytes", "read-map": "fields"}
READS |= dict.fromkeys(["list", "get-many", "export", "watch"], "keys")
ROWS = READS | dict.fromkeys(["put", "put-if-absent", "put-and-watch"], "bytes")
ROWS |= {"change-map": "fields", "count": "", "script": "calls", "import": "keys"}
#: The phase of `dyn bench` that does the work of a row.
PHASES = dict.fromkeys(["get", "read-map", "get-many"], "c")
PHASES |= {"put": "load", "import": "load", "change-map": "assign", "count": "count"}
#: The keys among which puts and gets rotate, and those of one batch, MGET or MSET.
KEYS, BATCH = 53, 1000
TIMEOUT_S = 60
ABSENT = "0" * 32
SCRIPT = "for field = 1, ARGV[1] do redis.call('hincrby', KEYS[1], field, 1) end"

#: The call of each row takes a key, a field or a list of keys. A read returns what it has found.
type Calls = dict[str, Callable[[Any], Any]]
#: The wall time, the CPU time of the client, and that of the servers, in seconds.
type Cost = list[float]


class Side(NamedTuple):
    """Running servers. Valkey has no token, and uses the certificates of `nodes`."""

    nodes: Nodes
    pids: list[int]
    redis: str
    http: str = ""
    token: str | None = None
    #: 0.1.8 syncs only one copy by default, and its port needs a bucket with further properties.
    is_old: bool = False

    @property
    def ca(self) -> Path:
        return self.nodes.folder / "ca/ca.pem"

    def cpu_s(self) -> float:
        """Reads the clocks of clock_getcpuclockid(3), because /proc counts in steps of 10 ms."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)


def through_dyn(stack: ExitStack, side: Side, bucket: str, value: str) -> Calls:
    def command(words: str) -> list[Any]:
        return [side.nodes.dyn, *words.split(), "--cluster", side.nodes.folder / "admin.toml"]

    def run(words: str, stdin: str = "") -> list[str]:
        line = command(words)
        done = subprocess.run(line, input=stdin, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"dyn {words}: {done.stderr}")
        return done.stdout.splitlines()

    def load(keys: list[str]) -> None:
        lines = (f'{{"key": "{key}", "value": "{value}"}}\n' for key in keys)
        run(f"import - --bucket {bucket}", "".join(lines))

    def watch(_: object) -> Iterator[str]:
        process = start(stack, command(f"watch {bucket}"), subprocess.PIPE)
        lines = (it for it in process.stdout or [] if it.startswith(b"put"))
        return (it.split(maxsplit=2)[1].decode().removeprefix(f"{bucket}/") for it in lines)

    return {
        "get": lambda key: run(f"get {bucket}/{key}")[0],
        "read-map": lambda key: run(f"map get {bucket}/{key}"),
        "list": lambda _: run(f"ls {bucket}"),
        "get-many": lambda keys: run(f"get --stdin --bucket {bucket}", "\n".join(keys)),
        "export": lambda _: run(f"export {bucket}")[1:-1],
        "watch": watch,
        "put": lambda key: run(f"put {bucket}/{key} -", value),
        "put-if-absent": lambda key: run(f"put {bucket}/{key} - --if-absent", value),
        "change-map": lambda field: run(f"map assign {bucket}/map {field} {value}"),
        "count": lambda key: run(f"counter add {bucket}/{key}"),
        "import": load,
    }


def through_http(stack: ExitStack, side: Side, bucket: str, value: str) -> Calls:
    tls = ssl.create_default_context(cafile=side.ca)
    connection = http.client.HTTPSConnection(side.http, timeout=TIMEOUT_S, context=tls)
    stack.callback(connection.close)
    connection.connect()

    def begin(method: str, path: str, body: str | None = None) -> http.client.HTTPResponse:
        connection.request(method, f"/v1/{path}", body, {"Authorization": f"Bearer {side.token}"})
        answer = connection.getresponse()
        if answer.status != 200:
            raise RuntimeError(f"{method} {path}: {answer.read()!r}")
        return answer

    def ask(method: str, path: str, body: str | None = None) -> list[Any]:
        lines = [json.loads(line) for line in begin(method, path, body).read().splitlines()]
        if failed := [line for line in lines if line.get("error")]:
            raise RuntimeError(f"{method} {path}: {failed[0]}")
        return lines

    def batch(keys: list[str], **members: str) -> list[Any]:
        lines = (json.dumps({"bucket": bucket, "key": key, **members}) for key in keys)
        bodies = map("\n".join, batched(lines, BATCH))
        return [result for body in bodies for result in ask("POST", "batch", body)]

    def assign(key: str, fields: Iterable[str]) -> None:
        edits = [{"op": "assign", "field": field, "value": value} for field in fields]
        ask("POST", f"map/{bucket}/{key}", json.dumps({"edits": edits}))

    def watch(_: object) -> Iterator[str]:
        lines = begin("GET", f"watch/{bucket}")
        return (json.loads(it[5:])["key"] for it in lines if it.startswith(b'data: {"bucket"'))

    return {
        "get": lambda key: begin("GET", f"kv/{bucket}/{key}").read(),
        "read-map": lambda key: ask("GET", f"map/{bucket}/{key}")[0]["fields"],
        "list": lambda _: [line["key"] for line in ask("GET", f"kv/{bucket}")[:-1]],
        "get-many": lambda keys: [it["siblings"][0] for it in batch(keys, op="get")],
        "watch": watch,
        "put": lambda key: ask("PUT", f"kv/{bucket}/{key}", value),
        "put-if-absent": lambda key: ask("PUT", f"kv/{bucket}/{key}?if_tag={ABSENT}", value),
        "change-map": lambda field: assign("map", [field]),
        "count": lambda key: ask("POST", f"counter/{bucket}/{key}", '{"add": 1}'),
        "import": lambda keys: batch(keys, op="put", value=value),
        "fill-map": lambda pair: assign(*pair),
        "create": lambda properties: ask("PUT", f"buckets/{bucket}", json.dumps(properties)),
    }


def through_grpc(stack: ExitStack, side: Side, bucket: str, value: str) -> Calls:
    grpc = importlib.import_module("grpc")
    types, services = grpc.protos_and_services("store.proto")
    credentials = grpc.ssl_channel_credentials(side.ca.read_bytes())
    stub = services.StoreStub(stack.enter_context(grpc.secure_channel(side.http, credentials)))
    data = value.encode()

    def ask(method: str, **members: Any) -> Any:
        request = getattr(types, f"{method.replace('GetMap', 'Get')}Request")(**members)
        metadata = [("authorization", f"Bearer {side.token}")]
        return getattr(stub, method)(request, metadata=metadata, timeout=TIMEOUT_S)

    def at(key: str) -> dict[str, Any]:
        return {"bucket": bucket, "key": key.encode()}

    def batch(keys: list[str], op: str, **members: bytes) -> list[Any]:
        parts = batched(({op: at(key) | members} for key in keys), BATCH)
        results = [it for part in parts for it in ask("Batch", operations=part)]
        if failed := [it.error for it in results if it.HasField("error")]:
            raise RuntimeError(f"Batch: {failed[0]}")
        return results

    def assign(field: str) -> None:
        ask("ChangeMap", **at("map"), edits=[{"field": field, "assign": data}])

    ask("Get", **at("connect"))
    return {
        "get": lambda key: ask("Get", **at(key)).siblings[0].value,
        "read-map": lambda key: ask("GetMap", **at(key)).fields,
        "list": lambda _: [it.decode() for page in ask("List", bucket=bucket) for it in page.keys],
        "get-many": lambda keys: [it.get.siblings[0] for it in batch(keys, "get")],
        "watch": lambda _: (it.key.decode() for it in ask("WatchBucket", bucket=bucket) if it.key),
        "put": lambda key: ask("Put", **at(key), value=data),
        "put-if-absent": lambda key: ask("Put", **at(key), value=data, if_tag=ABSENT),
        "change-map": assign,
        "count": lambda key: ask("ChangeCounter", **at(key), add=1),
        "import": lambda keys: batch(keys, "put", value=data),
    }


def through_port(stack: ExitStack, side: Side, bucket: str, value: str) -> Calls:
    url = f"rediss://{side.redis}?socket_timeout={TIMEOUT_S}&ssl_ca_certs={side.ca}"
    port: Any = redis.from_url(url, username=side.token and bucket, password=side.token)
    stack.callback(port.close)

    def write(*words: object) -> Any:
        pipeline = port.pipeline(transaction=False).execute_command(*words)
        return (pipeline if side.token else pipeline.wait(1, TIMEOUT_S * 1000)).execute()

    def pairs(names: Iterable[str]) -> Iterator[str]:
        return chain.from_iterable((name, value) for name in names)

    mget = port.mget
    calls: Calls = {
        "get": port.get,
        "read-map": port.hgetall,
        "list": lambda _: list(port.scan_iter(count=BATCH)),
        "get-many": lambda keys: [it for part in batched(keys, BATCH) for it in mget(part) if it],
        "put": lambda key: write("SET", key, value),
        "put-if-absent": lambda key: write("SET", key, value, "NX"),
        "change-map": lambda field: write("HSET", "map", field, value),
        "count": lambda key: write("INCR", key),
        "import": lambda keys: [write("MSET", *pairs(part)) for part in batched(keys, BATCH)],
        "fill-map": lambda pair: write("HSET", pair[0], *pairs(pair[1])),
        "create": lambda _: write("FLUSHDB"),
    }
    # 0.1.8 has no scripts.
    with suppress(redis.ResponseError):
        sha = port.script_load(SCRIPT)
        calls["script"] = lambda size: write("EVALSHA", sha, 1, "hits", size)
    return calls


def through_python(stack: ExitStack, side: Side, bucket: str, value: str) -> Calls:
    tls = ssl.create_default_context(cafile=side.ca)
    store = stack.enter_context(closing(dynkv.connect(side.http, token=side.token, tls=tls)))
    values = store.bucket(bucket, codec=dynkv.TEXT)
    values.get("connect")
    return {
        "get": values.get,
        "read-map": lambda key: values.map(key).read().values,
        "list": lambda _: list(values.keys()),
        "get-many": lambda keys: [it for it in values.get_many(keys).values() if it],
        "watch": lambda _: (it.key for it in stack.enter_context(values.watch()) if it.key),
        "put": lambda key: values.put(key, value),
        "put-if-absent": lambda key: values.put(key, value, if_absent=True),
        "change-map": lambda field: values.map("map").assign(field, value),
        "count": lambda key: values.counter(key).add(),
        "import": lambda keys: values.put_many(dict.fromkeys(keys, value)),
    }


CLIENTS = {"dyn": through_dyn, "HTTP": through_http, "gRPC": through_grpc, "port": through_port}
CLIENTS |= {"Python": through_python, "Valkey": through_port}
COLUMNS = ["dyn", "HTTP", "gRPC", "port", "Python", "Rust", "Valkey"]


class Cell:
    """One operation through one interface. Its keys and maps are named as in `dyn bench`."""

    def __init__(self, side: Side, row: str, size: int, column: str) -> None:
        self.side = side
        self.row = row
        self.size = size
        self.column = column
        self.unit = ROWS[row]
        self.bucket = f"{row}-{size}-{column.lower()}"
        self.properties: dict[str, object] = {"dw": 2} if side.is_old else {}
        if side.is_old and column == "port":
            self.properties |= {"delete_wins": True, "one_life": True}
        elif row in READS:
            self.bucket = f"{row}-{size}"
        value_bytes = {"bytes": size, "keys": 137}.get(self.unit, 19)
        self.value = base64.b64encode(os.urandom(value_bytes))[:value_bytes].decode()
        count = {"bytes": KEYS, "keys": size}.get(self.unit, 1)
        self.keys = [f"user{number:012}" for number in range(count)]
        self.costs: list[Cost] = []
        self.spent_s = 0.0

    def fill(self) -> None:
        """Writes what the row needs."""
        with ExitStack() as stack:
            through = through_http if self.side.token else through_port
            calls = through(stack, self.side, self.bucket, self.value)
            if self.properties or not self.side.token:
                calls["create"](self.properties)
            if self.unit == "fields":
                key = self.keys[0] if self.row in READS else "map"
                calls["fill-map"]((key, map(str, range(self.size))))
            elif self.row in READS or self.row == "put":
                calls["import"](self.keys)
            else:
                # In an empty bucket, `dyn bench` would not read before a put, as the others do.
                calls["put"]("first")

    def prepare(self, stack: ExitStack) -> Callable[[int], Any] | None:
        """Connects, and returns a call that takes its own number, if the interface has one."""
        calls = CLIENTS[self.column](stack, self.side, self.bucket, self.value)
        call = calls.get(self.row.removeprefix("put-and-"))
        new = os.urandom(4).hex()
        if self.row == "export" and not call:
            return lambda _: calls["get-many"](calls["list"](None))
        if not call:
            return None
        match self.row:
            case "watch":
                return lambda _: first_distinct(call(None), self.size)
            case "put-and-watch":
                put = through_http(stack, self.side, self.bucket, self.value)["put"]
                changed = call(None)
                return lambda number: put(f"{new}{number}") and f"{new}{number}" in changed
            case "import":
                return lambda number: call([f"{new}{number}{key}" for key in self.keys])
            case "put-if-absent":
                return lambda number: call(f"{new}{number}")
            case "change-map":
                return lambda number: call(str(number % 20))
            case "get-many":
                return lambda _: call(self.keys)
            case "script":
                return lambda _: call(self.size)
        return lambda number: call(self.keys[number % len(self.keys)])

    def clocks(self) -> Cost:
        children = getrusage(RUSAGE_CHILDREN)
        client_s = time.process_time() + children.ru_utime + children.ru_stime
        return [time.perf_counter(), client_s, self.side.cpu_s()]

    def measure(self, seconds: float) -> None:
        """Repeats the call for some time, except for a watch, which stays open to the end."""
        with ExitStack() as stack:
            if not (call := self.prepare(stack)):
                return
            if self.unit != "keys":
                call(0)
            before, calls = self.clocks(), 0
            while not calls or (time.perf_counter() < before[0] + seconds and self.row != "watch"):
                calls += 1
                found = call(calls)
                if self.row in READS and len(found) != self.size:
                    raise RuntimeError(f"{self.row}, {self.column}: {len(found)} {self.unit}")
            ended = time.perf_counter()
        # The CPU time of `dyn watch` is known only after its end.
        after = [ended, *self.clocks()[1:]]
        units = calls * (self.size if self.unit == "keys" else 1)
        self.costs.append([(end - begin) / units for begin, end in zip(before, after)])

    def bench(self, seconds: float) -> None:
        """Runs the Rust client."""
        words = f"--bucket {self.bucket} --phases {PHASES[self.row]} --keys {len(self.keys)}"
        words += f" --value-bytes {len(self.value)} --popularity uniform --seconds {seconds}"
        # A run with one put shows what the connections cost the servers.
        first_s = self.side.cpu_s()
        self.side.nodes.bench("--phases load --keys 1")
        before_s = self.side.cpu_s()
        phase = self.side.nodes.bench(f"{words} --in-flight {64 if self.unit == 'keys' else 1}")
        servers_s = (self.side.cpu_s() - before_s - (before_s - first_s)) / phase["ops"]
        if phase["errors"] or phase["absent"]:
            raise RuntimeError(f"dyn bench {words}: {phase['first_error'] or 'keys are absent'}")
        client_s = phase["cpu_us_per_op"]["client"] / 1e6
        self.costs.append([phase["seconds"] / phase["ops"], client_s, servers_s])

    def __str__(self) -> str:
        medians_us = [median(part) * 1e6 for part in zip(*self.costs)]
        shown = [f"{us:,.{0 if us >= 10 else 1}f}" for us in medians_us]
        return "{}; {}+{}".format(*shown) if shown else ""


def first_distinct(keys: Iterator[str], count: int) -> set[str]:
    found: set[str] = set()
    while len(found) < count:
        found.add(next(keys))
    return found


def start_dynkv(stack: ExitStack, dyn: str) -> Side:
    nodes = stack.enter_context(cluster(Path(dyn), 3, f"{HTTP} --redis 127.0.0.1:0"))
    token = nodes.run("cert token bench --ca ca --role admin --days 1").strip()
    pids = [process.pid for process in nodes.processes.values()]
    port, gateway = (nodes.event("n1", name)[name] for name in ("redis", "http"))
    return Side(nodes, pids, port, gateway, token, "safety" not in nodes.run("cluster features"))


def start_valkey(stack: ExitStack, nodes: Nodes) -> Side:
    ports, pids = [], []
    for _ in range(3):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            ports.append(probe.getsockname()[1])
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dyn-bench-"))
        words = f"--bind 127.0.0.1 --port 0 --tls-port {ports[-1]} --tls-replication yes"
        words += " --tls-auth-clients no --repl-diskless-sync-delay 0"
        words += " --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0"
        words += f" --replicaof 127.0.0.1 {ports[0]}" * (len(ports) > 1)
        command = ["valkey-server", "--dir", folder, "--save", "", *words.split()]
        for option, file in {"ca-cert": "ca.pem", "cert": "n1.pem", "key": "n1.key"}.items():
            command += [f"--tls-{option}-file", f"{nodes.folder}/certs/{file}"]
        pids.append(start(stack, command, subprocess.DEVNULL).pid)
    side = Side(nodes, pids, f"127.0.0.1:{ports[0]}")
    for _ in range(START_S):
        url = f"rediss://{side.redis}?ssl_ca_certs={side.ca}"
        with suppress(redis.ConnectionError), redis.from_url(url) as primary:
            if str(primary.info("replication")).count("'online'") == 2:
                return side
        time.sleep(0.2)
    sys.exit("the replicas of Valkey have not connected")


def take_turns(cells: list[Cell], rounds: int, seconds: float) -> None:
    """Measures the cells of a row. A cell gets no further round after ten times `seconds`."""
    for cell in {(cell.side.redis, cell.bucket): cell for cell in cells}.values():
        cell.fill()
    for _, cell in product(range(rounds), cells):
        began = time.perf_counter()
        if cell.spent_s > 10 * seconds:
            continue
        if cell.column != "Rust":
            cell.measure(seconds)
        elif cell.row in PHASES:
            cell.bench(seconds)
        cell.spent_s += time.perf_counter() - began


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="*", metavar="DYN", help="default: DYN or a build")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--columns", nargs="+", choices=COLUMNS, default=COLUMNS)
    parser.add_argument("--sizes", nargs="+", type=int, help="in place of those of each row")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.15, help="of a cell in each round")
    args = parser.parse_args()
    with ExitStack() as stack:
        sides = {dyn: start_dynkv(stack, dyn) for dyn in args.binaries or [binary()]}
        first = next(iter(sides))
        places = {(dyn, it): sides[dyn] for it in args.columns for dyn in sides if it != "Valkey"}
        if "Valkey" in args.columns:
            places[first, "Valkey"] = start_valkey(stack, sides[first].nodes)
        print(f"| µs: wall; CPU of client+servers | {' | '.join(args.columns)} |")
        print("|---|" + "---:|" * len(args.columns))
        for row in args.rows:
            for size in (args.sizes or SIZES[ROWS[row]]) if ROWS[row] else [1]:
                cells = {it: Cell(side, row, size, it[1]) for it, side in places.items()}
                take_turns(list(cells.values()), args.rounds, args.seconds)
                for dyn in sides:
                    title = row + f", {size:,} {ROWS[row]}" * bool(ROWS[row])
                    title += f", {dyn}" * (len(sides) > 1)
                    texts = [str(cells.get((dyn, column), "")) for column in args.columns]
                    print(f"| {title} | {' | '.join(texts)} |", flush=True)


if __name__ == "__main__":
    main()
