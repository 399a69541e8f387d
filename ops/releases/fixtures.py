#!/usr/bin/env python3
"""Lets a release write the files that every later version must open. Needs Linux."""

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from cluster import (
    COMMITS,
    EARLY,
    NODES,
    PARTITIONS,
    WITHOUT_COUNTERS,
    WITHOUT_ONE_LIFE,
    WITHOUT_REDIS,
    Cluster,
    build,
    checkout,
    expect,
    wait,
)
from features import check_keepers
from nodes import ROOT
from port import Port

# The stores remember their addresses. No test listens on this one.
HOST = "127.0.0.77"
# The fixture that the checkout writes when it has raised the format.
CHECKOUT = "format-8"
# A second fixture of the checkout, whose cluster has another shape.
REGIONS = "regions"
# A second fixture of a release, with enough hosts for the limit of keepers.
KEEPERS = "0.1.4-keepers"
KEEPERS_HOSTS = [f"n{number + 1}" for number in range(11)]
# Further fixtures of 0.1.8, and their features that are off. The first one rules out the others.
FEATURES_OFF = {
    "0.1.8-no-moving": ["moving", "regions", "keepers"],
    "0.1.8-no-keepers": ["keepers"],
    "0.1.8-no-resilience": ["resilience", "regions", "keepers", "sums"],
}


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
    port = Port(cluster)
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
    """Restores the cluster, gives up two disks, and lets one of them return."""

    def replace(nodes: list[str], make: Callable[[str], object], old: str) -> None:
        for node in nodes:
            cluster.stop(node)
            (cluster.folder / f"data-{node}").rename(cluster.folder / f"{node}.{old}.old")
            make(node)
        for node in nodes:
            cluster.start(node, cluster.dyn)

    cluster.run("snapshot create s")
    restore = "snapshot restore {0}.a.old/snapshots/s.{0}.snapshot --data-dir data-{0}"
    replace(NODES[:4], lambda node: cluster.run(f"{restore.format(node)} --whole-cluster"), "a")
    replace(["n3", "n4"], lambda _: None, "b")
    wait("the alarm", lambda: "n3 n4" in cluster.run("diag --json", codes=tuple(range(8))))
    cluster.run("cluster accept-loss n3 n4")
    cluster.run("node removable n3 --wait")
    replace(["n3"], lambda _: (cluster.folder / "n3.b.old").rename(cluster.folder / "data-n3"), "c")
    cluster.run("node removable n3 --wait")


def fill(cluster: Cluster) -> None:
    """Four nodes found a cluster, n5 joins, and n2 misses the last writes."""

    def save(name: str, text: str) -> None:
        (cluster.folder / name).write_text(text)

    is_recent = cluster.release not in EARLY
    has_counters = cluster.release not in WITHOUT_COUNTERS
    has_redis = cluster.release not in WITHOUT_REDIS
    has_lives = cluster.release not in WITHOUT_ONE_LIFE
    cluster.create(NODES[:4])
    if is_recent:
        recover(cluster)
        for node in NODES[:4]:
            cluster.stop(node)
            cluster.start(node, cluster.dyn, f"--memory-bytes {128 << 20}")
        cluster.settle()
    cluster.run("bucket set times conflict=lww")
    # A century, so that the tombstones stay.
    cluster.run("bucket set plain siblings_max=7 dw=2 grace_ms=3153600000000")
    sums = write_sums(cluster) if has_redis else []
    keys = write(cluster, "first", 120) + sums
    if has_redis:
        for bucket in "redis", "redis-3":
            cluster.run(f"bucket set {bucket} delete_wins=true w=3 grace_ms=3153600000000")
        keys += write_redis(cluster, "first")
    if has_lives:
        cluster.run("bucket set lives one_life=true ttl=90y grace_ms=3153600000000")
        keys += write_lives(cluster, "first")
    if is_recent:
        revoke(cluster)
        cluster.run("bucket set sessions ttl=36500d")
        keys += write_data(cluster, "first")
        # More than a memtable, so that there are blob files.
        keys += [f"plain/large{number}" for number in range(5)]
        for key in keys[-5:]:
            cluster.run(f"put {key} {key * 100} -w 3")
        for _ in range(55):
            cluster.run(f"put times/ballast {'0' * 100_000} --blind -w 3")
    if has_counters:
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
    if cluster.release != "0.1.0":
        save("keys-of-backups.json", json.dumps([cluster.get(key) for key in keys]))
        save("export.ndjson", cluster.run("export"))
        save("token", cluster.run("cert token app --role reader --ca ca --days 3650"))
        cluster.run("snapshot backup s --to backups" if has_counters else "snapshot create s")
    cluster.stop("n2")
    if has_counters and cluster.release not in ("format-5", "0.1.3"):
        cluster.run("snapshot backup without-n2 --to backups")
    for key in keys[:10]:
        cluster.run(f"delete {key} -w 3")
    keys += write(cluster, "hinted", 10)
    if is_recent:
        keys += write_data(cluster, "hinted")
    if has_counters:
        keys += write_counters(cluster, "hinted")
        wait("hollow versions", lambda: is_hollow(cluster, "plain/expired-hinted"))
    if has_redis:
        keys += write_redis(cluster, "hinted")
    if has_lives:
        keys += write_lives(cluster, "hinted")
    for key in sums[1:]:
        cluster.run(f"counter add {key} 1 -w 3")
    save("keys.json", json.dumps([cluster.get(key) for key in keys]))
    save("hints.json", cluster.run("hints list --json", codes=(0, 5)))
    cluster.stop("n1")
    # The other three end as in a crash.
    cluster.close()


def fill_regions(cluster: Cluster) -> None:
    """n rises from 3 to 5 for a second region. Then that region misses writes, and a fall to 4."""

    def apply(changes: str) -> None:
        cluster.run(cluster.run(f"cluster plan {changes}").rsplit("  dyn ", 1)[1])

    cluster.create(NODES[:3])
    cluster.run("bucket set times conflict=lww quorum=majority")
    cluster.run("bucket set plain siblings_max=7 grace_ms=3153600000000")
    cluster.run("bucket set sessions ttl=36500d")
    keys = write(cluster, "first", 120) + write_data(cluster, "first")
    apply("--zone n1=a --zone n2=b --zone n3=c")
    apply("--region eu=a,b,c")
    wait("the regions", lambda: "not ready" not in cluster.run("diag", codes=tuple(range(8))))
    cluster.run("bucket set carts quorum=local")
    cluster.run("bucket set orders quorum=remote")
    for node in NODES[3:]:
        cluster.start(node, cluster.dyn)
    joins = " ".join(f"--join {node}={cluster.nodes.addresses[node]}" for node in NODES[3:])
    apply(f"--region us=d,e {joins} --zone n4=d --zone n5=e --replicas 5")
    cluster.settle()
    cluster.run("put orders/far paid --region us -w 5")
    for node in NODES[3:]:
        cluster.stop(node)
    keys += ["orders/far", *write(cluster, "hinted", 10)]
    (cluster.folder / "keys.json").write_text(json.dumps([cluster.get(key) for key in keys]))
    apply("--replicas 4")
    cluster.stop("n1")
    cluster.close()


def fill_keepers(cluster: Cluster) -> None:
    """Eleven hosts limit their keepers, and collect tombstones. Then n2 misses the last writes."""
    cluster.create(cluster.names)
    cluster.settle()
    check_keepers(cluster, cluster.dyn)
    cluster.run("bucket set times conflict=lww")
    cluster.run("bucket set plain siblings_max=7 grace_ms=3153600000000")
    cluster.run("bucket set sessions ttl=36500d")
    keys = write(cluster, "first", 120) + write_data(cluster, "first")
    kept = {
        node: int(metrics.split("\ndynkv_partitions_kept ")[1].split()[0])
        for node, metrics in json.loads(cluster.run("metrics --json")).items()
    }
    (cluster.folder / "kept.json").write_text(json.dumps(kept))
    cluster.stop("n2")
    for key in keys[:10]:
        cluster.run(f"delete {key} -w 3")
    keys += write(cluster, "hinted", 10)
    (cluster.folder / "keys.json").write_text(json.dumps([cluster.get(key) for key in keys]))
    (cluster.folder / "hints.json").write_text(cluster.run("hints list --json", codes=(0, 5)))
    cluster.stop("n1")
    cluster.close()


def found_without(cluster: Cluster, founder: Path, off: list[str], nodes: list[str]) -> None:
    """Lets `founder` found a cluster that lacks these features. Then the release takes over."""
    cluster.nodes.variables["WITHOUT"] = ",".join(off)
    for node in nodes:
        cluster.start(node, founder)
    cluster.nodes.create(f"--partitions {PARTITIONS}", client="--days 36000")
    cluster.settle()
    del cluster.nodes.variables["WITHOUT"]
    for node in nodes:
        cluster.stop(node)
    for node in nodes:
        cluster.start(node, cluster.dyn)
    cluster.settle()


def write_alone(cluster: Cluster) -> None:
    """Stops all hosts but n5. Its two nodes acknowledge writes, as a home and as a fallback."""
    nodes = ["n5", "n5-2"]

    def locate(key: str, more: str = "") -> Any:
        return json.loads(cluster.run(f"ring locate {key} {more} --json", codes=(0, 5)))

    def is_suited(key: str) -> bool:
        homes = {it["node"] for it in locate(key)["home_replicas"]}
        return "n2" not in homes and len(homes.intersection(nodes)) == 1

    keys = [key for number in range(24) if is_suited(key := f"plain/alone{number}")][:3]
    expect("the number of suited keys", len(keys), 3)
    for node in "n1", "n3", "n4":
        cluster.stop(node)
    for key in keys:
        cluster.run(f"put {key} only-on-n5 --blind -w 2")
    alone = {
        "host": "n5",
        "nodes": nodes,
        "keys": [cluster.get(key) for key in keys],
        "located": [locate(key, "--versions") for key in keys],
    }
    (cluster.folder / "alone.json").write_text(json.dumps(alone))


def fill_without(cluster: Cluster, founder: Path, off: list[str]) -> None:
    """A cluster that lacks features takes a backup. Then n2 misses the last writes."""

    def save(name: str, text: str) -> None:
        (cluster.folder / name).write_text(text)

    def write_all(name: str, count: int) -> list[str]:
        keys = write(cluster, name, count) + write_data(cluster, name)
        return keys + write_counters(cluster, name) + write_lives(cluster, name)

    has_lone_host = "resilience" in off
    found_without(cluster, founder, off, NODES[:4] if has_lone_host else cluster.names)
    if has_lone_host:
        cluster.add_second_node("n5")
        cluster.start("n5", cluster.dyn, "--join")
        cluster.settle()
        # With n5 as a seed.
        (cluster.folder / "admin.toml").unlink()
        client = "cert client ops --role admin --ca ca --days 36000 --out admin.toml"
        cluster.run(f"{client} {cluster.nodes.seeds()}")
    cluster.run("bucket set times conflict=lww")
    cluster.run("bucket set plain siblings_max=7 dw=2 grace_ms=3153600000000")
    cluster.run("bucket set sessions ttl=36500d")
    cluster.run("bucket set logins delete_wins=true grace_ms=3153600000000")
    cluster.run("bucket set lives one_life=true ttl=90y grace_ms=3153600000000")
    revoke(cluster)
    keys = write_all("first", 120)
    save("keys-of-backups.json", json.dumps([cluster.get(key) for key in keys]))
    cluster.run("snapshot backup s --to backups")
    save("features.json", features := cluster.run("cluster features --json"))
    found = [it["feature"] for it in json.loads(features)["features"] if it["state"] != "on"]
    expect("the features that are off", found, off)
    cluster.stop("n2")
    for key in keys[:10]:
        cluster.run(f"delete {key} -w 3")
    keys += write_all("hinted", 10)
    save("keys.json", json.dumps([cluster.get(key) for key in keys]))
    save("hints.json", cluster.run("hints list --json", codes=(0, 5)))
    if has_lone_host:
        write_alone(cluster)
    else:
        cluster.stop("n1")
    cluster.close()


def fill_dev(cluster: Cluster) -> None:
    """Makes a folder of `dyn dev`."""
    cluster.nodes.spawn("dev", "dev --dir dev --nodes 5")
    wait("dyn dev", (cluster.folder / "dev" / "cluster.toml").exists)
    for number in range(20):
        cluster.run(f"put b/k{number} v{number} --cluster dev/cluster.toml")
    cluster.stop("dev")


def main() -> None:
    """Writes the fixture of one release."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", choices=[*COMMITS, CHECKOUT, REGIONS, KEEPERS, *FEATURES_OFF])
    parser.add_argument("--old", type=Path, help="`dyn` of that release, instead of building it")
    parser.add_argument(
        "--founder",
        type=Path,
        help="`dyn` whose NodeConfig::features lacks those that the variable WITHOUT names",
    )
    args = parser.parse_args()
    off = FEATURES_OFF.get(args.release)
    if off and not args.founder:
        parser.error(f"{args.release} needs --founder")
    writer = "0.1.8" if off else args.release.removesuffix("-keepers")
    dyn = args.old.resolve() if args.old else build(checkout(writer) if writer in COMMITS else ROOT)
    names = KEEPERS_HOSTS if args.release.endswith("-keepers") else NODES
    out = ROOT / "tests" / "cluster" / "fixtures" / f"{args.release}.tar.gz"
    with tempfile.TemporaryDirectory() as folder:
        with closing(Cluster(writer, dyn, Path(folder), HOST, names)) as cluster:
            if off:
                fill_without(cluster, args.founder.resolve(), off)
            else:
                {REGIONS: fill_regions, KEEPERS: fill_keepers}.get(args.release, fill)(cluster)
            if args.release in COMMITS:
                fill_dev(cluster)
        options = ["--sparse", "--numeric-owner", "--exclude=*.log", "--exclude=*.out"]
        options.append("--exclude=*.old")
        subprocess.run(["tar", "czf", str(out), *options, "."], cwd=folder, check=True)
    print(f"wrote {out} ({out.stat().st_size} bytes)")


if __name__ == "__main__":
    main()
