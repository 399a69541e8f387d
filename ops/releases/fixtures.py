#!/usr/bin/env python3
"""Lets the last release or the checkout write files that later versions must open. Needs Linux."""

import argparse
import json
import ssl
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

from cluster import NODES, RELEASE, WAIT_S, Cluster, build, expect, released_sources, wait
from nodes import ROOT
from port import Port

# The stores remember their addresses. No test listens on this one.
HOST = "127.0.0.77"
# The fixture that the checkout writes when it has raised the format.
CHECKOUT = "format-9"


def write(cluster: Cluster, name: str, count: int) -> list[str]:
    """Writes values, siblings and tombstones. Returns their keys."""
    values = [f"plain/{name}{number}" for number in range(count)]
    for key in values:
        cluster.run(f"put {key} value-of-{key} -w 3")
    carts, times, gone = f"carts/{name}", f"times/{name}", f"plain/gone-{name}"
    for key in carts, times, gone:
        cluster.run(f"put {key} milk --blind -w 3 --meta by=alice --content-type text/plain")
        cluster.run(f"put {key} Käse --blind -w 3")
    cluster.run(f"delete {gone} -w 3")
    return [*values, carts, times, gone]


def write_data(cluster: Cluster, name: str) -> list[str]:
    """Writes expiring values and a map. Returns their keys."""
    cluster.run(f"put sessions/{name} of-bucket -w 3")
    cluster.run(f"put sessions/{name} never --blind --ttl none -w 3")
    cluster.run(f"put plain/late-{name} late --ttl 90y --meta by=alice -w 3")
    cluster.run(f"put plain/expired-{name} expired --ttl 1ms -w 3")
    for edit in "add {} gift old", "assign {} milk 3", "increment {} milk 2", "remove {} old":
        cluster.run(f"map {edit.format(f'maps/{name}')} -w 3")
    return [f"sessions/{name}", f"plain/late-{name}", f"plain/expired-{name}", f"maps/{name}"]


def write_counters(cluster: Cluster, name: str) -> list[str]:
    """Writes an ended life, a trimmed tally, an expiring map and a touch. Returns their keys."""
    login, ended, counter = f"logins/{name}", f"logins/ended-{name}", f"views/{name}"
    cart, touched = f"maps/expiring-{name}", f"plain/touched-{name}"
    for key in login, ended:
        context = json.loads(cluster.run(f"put {key} first -w 3 --json"))["context"]
        cluster.run(f"delete {key} -w 3")
        cluster.run(f"put {key} late -w 3 --context {context}")
    cluster.run(f"put {login} second -w 3")
    # For an edit from before the delete.
    (cluster.folder / f"context-{name}").write_text(context)
    # The removal takes 5 of the tally's 8 units.
    cluster.run(f"counter add {counter} 5 -w 3")
    context = json.loads(cluster.run(f"map get {counter} --json"))["context"]
    cluster.run(f"counter add {counter} 3 -w 3")
    cluster.run(f"map remove {counter} value -w 3 --context {context}")
    cluster.run(f"counter add {counter} -1 -w 3")
    cluster.run(f"map add {cart} gift --ttl 80y -w 3")
    cluster.run(f"map increment {cart} milk 2 --ttl 90y -w 3")
    cluster.run(f"put {touched} touched --ttl 1h -w 3")
    cluster.run(f"touch {touched} --ttl 90y -w 3")
    return [login, ended, counter, cart, touched]


def write_sums(cluster: Cluster) -> list[str]:
    """Gives two counters eight old tallies, and joins those of the first. Returns their keys."""
    keys = ["views/joined", "views/joining"]
    for _ in range(4):
        for key in keys:
            cluster.run(f"counter add {key} 2 -w 3")
            cluster.run(f"counter add {key} -1 -w 3")
        for node in NODES[:4]:
            cluster.stop(node)
            cluster.start(node, cluster.dyn, f"--memory-bytes {128 << 20}")
        cluster.settle()
    # A tally counts as old after this time.
    time.sleep(10)
    cluster.run(f"counter add {keys[0]} 1 -w 3")
    wait("the join", lambda: {it["amount"] for it in cluster.get(keys[0])["siblings"]} == {1, 4})
    return keys


def write_redis(cluster: Cluster, name: str) -> list[str]:
    """Writes strings, hashes and counters through the Redis port. Returns their keys."""
    port = Port(cluster, NODES)
    life_s = 90 * 365 * 86_400
    for commands in [
        ["SET {0}:string Käse"],
        ["SET {0}:expiring soon EX {1}"],
        ["SET {0}:touched touched EX 3600", "EXPIRE {0}:touched {1}"],
        ["SET {0}:number 40", "INCRBY {0}:number 2"],
        ["SET {0}:ranked first", "SET {0}:ranked winner XX"],
        ["SET {0}:deleted gone", "DEL {0}:deleted"],
        ["SET {0}:moved renamed", "RENAME {0}:moved {0}:renamed"],
        ["MULTI", "INCRBY {0}:counter 5", "EXPIRE {0}:counter {1}", "EXEC", "DECR {0}:counter"],
        ["MULTI", "HSET {0}:hash user alice old 1 visits 1", "EXPIRE {0}:hash {1}", "EXEC"],
        ["HINCRBY {0}:hash visits 2", "HDEL {0}:hash old"],
        ["SELECT 3", "SET {0}:string third"],
    ]:
        port.run(*(command.format(name, life_s) for command in commands))
    # A later sibling with a lower rank, as a conditional write leaves it across a cut.
    rank = int(cluster.get(f"redis/{name}:ranked -r 3")["siblings"][0]["meta"]["redis-rank"])
    cluster.run(f"put redis/{name}:ranked loser --blind --meta redis-rank={rank - 1} -w 3")
    strings = ["string", "expiring", "touched", "number", "ranked", "deleted", "moved", "renamed"]
    keys = [f"redis/{name}:{key}" for key in [*strings, "counter", "hash"]]
    return [*keys, f"redis-3/{name}:string"]


def write_lives(cluster: Cluster, name: str) -> list[str]:
    """Writes maps with one life: shortened, with a default, and ended. Returns their keys."""
    own, default, ended = (f"lives/{kind}-{name}" for kind in ("own", "default", "ended"))
    for key in own, default, ended:
        cluster.run(f"map assign {key} user ada -w 3")
    cluster.run(f"map increment {own} visits --ttl 80y -w 3")
    context = json.loads(cluster.run(f"map get {ended} --json"))["context"]
    (cluster.folder / f"map-context-{name}").write_text(context)
    cluster.run(f"delete {ended} -w 3")
    return [own, default, ended]


def write_safety(cluster: Cluster) -> list[str]:
    """Writes optional lives, the mark of a repeated put, and a property. Returns their keys."""
    cluster.run("bucket set regional local_decisions=true")
    cluster.run("bucket set redis-4 w=3 grace_ms=3153600000000")
    port = Port(cluster, NODES)
    port.run("SELECT 4", "SET string kept", "SET ended gone", "DEL ended", "HSET hash user ada")
    token = cluster.run("cert token repeater --role writer --ca ca").strip()
    headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": str(uuid.uuid4())}
    tls = ssl.create_default_context(cafile=cluster.folder / "ca" / "ca.pem")
    with closing(HTTPSConnection(cluster.gateways["n3"], timeout=WAIT_S, context=tls)) as gateway:
        gateway.request("PUT", "/v1/kv/plain/repeated?blind&w=3", "once", headers)
        expect("the class of the repeated put's status", gateway.getresponse().status // 100, 2)
    return ["redis-4/string", "redis-4/ended", "redis-4/hash", "plain/repeated"]


def is_hollow(cluster: Cluster, key: str) -> bool:
    """Whether all running nodes have freed the value of a key, in records and in hints."""
    located = json.loads(cluster.run(f"ring locate {key} --versions --json", codes=(0, 5)))
    states = [state for node in located["nodes"] for state in node.get("states", [])]
    return {version["bytes"] for state in states for version in state["versions"]} == {0}


def revoke(cluster: Cluster) -> None:
    """Writes the cluster file of a client, and revokes it."""
    client = "cert client gone --role reader --ca ca --days 36000 --out revoked.toml"
    cluster.run(f"{client} {cluster.nodes.seeds()}")
    cluster.run("cert revoke gone")


def recover(cluster: Cluster) -> None:
    """Restores the cluster, lets a lost disk return, and gives up two disks."""

    def replace(nodes: list[str], make: Callable[[str], object], old: str) -> None:
        for node in nodes:
            cluster.stop(node)
            (cluster.folder / f"data-{node}").rename(cluster.folder / f"{node}.{old}.old")
            make(node)
        for node in nodes:
            cluster.start(node, cluster.dyn)

    def lose_two_disks(old: str) -> None:
        replace(["n3", "n4"], lambda _: None, old)
        wait("the alarm", lambda: "n3 n4" in cluster.run("diag --json", codes=tuple(range(8))))

    cluster.run("snapshot create s")
    restore = "snapshot restore {0}.a.old/snapshots/s.{0}.snapshot --data-dir data-{0}"
    replace(NODES[:4], lambda node: cluster.run(f"{restore.format(node)} --whole-cluster"), "a")
    lose_two_disks("b")
    replace(["n3"], lambda _: (cluster.folder / "n3.b.old").rename(cluster.folder / "data-n3"), "c")
    cluster.run("node removable n3 --wait")
    # Last, because a disk that was given up cannot return.
    lose_two_disks("d")
    cluster.run("cluster accept-loss n3 n4")
    cluster.run("node removable n3 --wait")


def fill(cluster: Cluster, has_safety: bool) -> None:
    """Four nodes found a cluster, n5 joins, and n2 misses the last writes."""

    def save(name: str, text: str) -> None:
        (cluster.folder / name).write_text(text)

    cluster.create(NODES[:4])
    recover(cluster)
    for node in NODES[:4]:
        cluster.stop(node)
        cluster.start(node, cluster.dyn, f"--memory-bytes {128 << 20}")
    cluster.settle()
    cluster.run("bucket set times conflict=lww")
    # A century, so that the tombstones stay.
    cluster.run("bucket set plain siblings_max=7 dw=2 grace_ms=3153600000000")
    sums = write_sums(cluster)
    keys = write(cluster, "first", 120) + sums
    for bucket in "redis", "redis-3":
        cluster.run(f"bucket set {bucket} delete_wins=true w=3 grace_ms=3153600000000")
    keys += write_redis(cluster, "first")
    cluster.run("bucket set lives one_life=true ttl=90y grace_ms=3153600000000")
    keys += write_lives(cluster, "first")
    revoke(cluster)
    cluster.run("bucket set sessions ttl=36500d")
    keys += write_data(cluster, "first")
    # More than a memtable, so that there are blob files.
    keys += [f"plain/large{number}" for number in range(5)]
    for key in keys[-5:]:
        cluster.run(f"put {key} {key * 100} -w 3")
    for _ in range(55):
        cluster.run(f"put times/ballast {'0' * 100_000} --blind -w 3")
    cluster.run("bucket set logins delete_wins=true grace_ms=3153600000000")
    keys += write_counters(cluster, "first")
    cluster.run("bucket set limited --quota 1KiB")
    cluster.run("put limited/small fits -w 3")
    keys.append("limited/small")
    # The first node of n1 stays directly in the data directory. Those of n5 get folders.
    cluster.stop("n1")
    cluster.add_second_node("n1")
    cluster.start("n1", cluster.dyn, "--join")
    cluster.settle()
    cluster.add_second_node("n5")
    cluster.start("n5", cluster.dyn, "--join")
    cluster.settle()
    keys += write(cluster, "joined", 10)
    save("keys-of-backups.json", json.dumps([cluster.get(key) for key in keys]))
    save("export.ndjson", cluster.run("export"))
    save("token", cluster.run("cert token app --role reader --ca ca --days 3650"))
    cluster.run("snapshot backup s --to backups")
    cluster.stop("n2")
    cluster.run("snapshot backup without-n2 --to backups")
    for key in keys[:10]:
        cluster.run(f"delete {key} -w 3")
    keys += write(cluster, "hinted", 10)
    keys += write_data(cluster, "hinted")
    keys += write_counters(cluster, "hinted")
    wait("hollow versions", lambda: is_hollow(cluster, "plain/expired-hinted"))
    keys += write_redis(cluster, "hinted")
    keys += write_lives(cluster, "hinted")
    if has_safety:
        keys += write_safety(cluster)
    cluster.run(f"counter add {sums[1]} 1 -w 3")
    save("keys.json", json.dumps([cluster.get(key) for key in keys]))
    save("hints.json", cluster.run("hints list --json", codes=(0, 5)))
    cluster.stop("n1")
    # The other three end as in a crash.
    cluster.close()


def fill_dev(cluster: Cluster) -> None:
    """Makes a folder of `dyn dev`."""
    cluster.nodes.spawn("dev", "dev --dir dev --nodes 5")
    wait("dyn dev", (cluster.folder / "dev" / "cluster.toml").exists)
    for number in range(20):
        cluster.run(f"put b/k{number} v{number} --cluster dev/cluster.toml")
    cluster.stop("dev")


def main() -> None:
    """Writes one fixture."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=[RELEASE, CHECKOUT])
    parser.add_argument("--dyn", type=Path, help="the `dyn` that writes, instead of building it")
    args = parser.parse_args()
    is_release = args.name == RELEASE
    dyn = args.dyn.resolve() if args.dyn else build(released_sources() if is_release else ROOT)
    out = ROOT / "tests" / "cluster" / "fixtures" / f"{args.name}.tar.gz"
    with tempfile.TemporaryDirectory() as folder:
        with closing(Cluster(dyn, Path(folder), HOST)) as cluster:
            fill(cluster, has_safety=not is_release)
            if is_release:
                fill_dev(cluster)
        options = ["--sparse", "--numeric-owner", "--exclude=*.log", "--exclude=*.out"]
        options.append("--exclude=*.old")
        subprocess.run(["tar", "czf", str(out), *options, "."], cwd=folder, check=True)
    print(f"wrote {out} ({out.stat().st_size} bytes)")


if __name__ == "__main__":
    main()
