"""Uses the features of an upgraded cluster, with the new `dyn` and beside the released one."""

import json
from pathlib import Path

from cluster import PARTITIONS, REPLICAS, Cluster, expect, wait

# The keepers of a partition. A cluster with more hosts adds the limit.
KEEPERS = REPLICAS + 6
DELETED_KEYS = 32
# The buckets in which the checks leave values or settings, and the keys that they leave.
KEPT = {
    "sessions": ["once", "short"],
    "carts": ["alice"],
    "logins": ["0", "1"],
    "views": ["home"],
    "wishes": ["alice"],
    "strict": ["a"],
    "lives": ["0", "1"],
}


def check_data(cluster: Cluster, dyn: Path) -> None:
    """Expiry, conditions, maps and emptying work."""
    cluster.run("bucket set sessions ttl=1h", dyn)
    cluster.run("put sessions/short v --ttl 1s", dyn)
    cluster.run("put sessions/once v --if-absent", dyn)
    cluster.run("map increment carts/alice milk 2", dyn)
    cluster.run("bucket empty nothing --confirm nothing", dyn)
    cluster.run("put sessions/once w --if-absent", dyn, (8,))
    cluster.run("map increment carts/alice milk 3", dyn)
    expect("the cart", cluster.run("map get carts/alice", dyn), "milk\t5\n")
    expect("the ttl", "ttl_ms" in cluster.get("sessions/once", dyn)["siblings"][0], wanted=True)
    wait("expiry", lambda: not cluster.get("sessions/short", dyn)["siblings"])
    dropped = json.loads(cluster.run("bucket drop carts --confirm carts --json", dyn))
    expect("the drop", dropped["deleted"], 1)


def check_revocation(cluster: Cluster, dyn: Path) -> None:
    """The history has the revocation."""
    cluster.run("cert revoke gone --force", dyn)
    expect("the revocation", "client gone" in cluster.run("cluster history", dyn), wanted=True)


def check_delete_wins(cluster: Cluster, dyn: Path) -> None:
    """An edit from before a logout does not undo it, whichever `dyn` sends the two."""
    cluster.run("bucket set logins delete_wins=true", dyn)
    for number, client in enumerate([dyn, cluster.dyn]):
        key = f"logins/{number}"
        cluster.run(f"put {key} first", client)
        context = cluster.get(key, client)["context"]
        cluster.run(f"delete {key}", client)
        cluster.run(f"put {key} late --context {context}", client)
        expect("the session after its logout", cluster.get(key, client)["siblings"], [])
        cluster.run(f"put {key} second", client)
        expect("the next session", cluster.run(f"get {key}", client), "second")


def check_counters(cluster: Cluster, dyn: Path) -> None:
    """Counters, touches and lifetimes of maps work, also beside the changes of the release."""
    cluster.run("counter add views/home 5", dyn)
    cluster.run("touch sessions/once --ttl 2d", dyn)
    cluster.run("map add wishes/alice tea --ttl 2d", dyn)
    expect("the counter", cluster.run("counter add views/home -2", dyn), "3\n")
    cluster.run("map increment views/home value 4")
    expect("the counter for the release", cluster.run("map get views/home"), "value\t7\n")
    cluster.run("map assign views/home value 1")
    expect("the assigned counter", cluster.run("counter get views/home", dyn), "1\n")
    cluster.run("counter reset views/home", dyn)
    expect("the counter after a reset", cluster.run("counter add views/home 1", dyn), "1\n")
    for key in "sessions/once", "wishes/alice":
        left_ms = cluster.get(key, dyn)["siblings"][0]["ttl_ms"]
        expect(f"whether {key} has more than a day", left_ms > 86_400_000, wanted=True)


def check_one_life(cluster: Cluster, dyn: Path) -> None:
    """A map is shortened and stays deleted, whichever `dyn` changes it."""
    cluster.run("bucket set lives one_life=true", dyn)
    for number, client in enumerate([dyn, cluster.dyn]):
        key = f"lives/{number}"
        cluster.run(f"map assign {key} user ada --ttl 9h", client)
        cluster.run(f"map increment {key} visits --ttl 1h", client)
        left_ms = cluster.get(key, client)["siblings"][0]["ttl_ms"]
        expect("whether the map has at most an hour", left_ms <= 3_600_000, wanted=True)
        context = json.loads(cluster.run(f"map get {key} --json", client))["context"]
        cluster.run(f"delete {key}", client)
        cluster.run(f"map assign {key} seen late --context {context}", client)
        expect("the map after its delete", cluster.get(key, client)["siblings"], [])
        expect("the next counter", cluster.run(f"counter add {key} 1", client), "1\n")


def check_quorums(cluster: Cluster, dyn: Path) -> None:
    """A bucket and a request can name a quorum."""
    cluster.run("bucket set strict quorum=majority", dyn)
    cluster.run("put strict/a v --quorum majority", dyn)


def check_keepers(cluster: Cluster, dyn: Path) -> None:
    """A large cluster limits its keepers, and collects tombstones afterwards."""
    if len(cluster.names) <= KEEPERS:
        return

    def total(metric: str) -> float:
        lines = cluster.run("metrics", dyn).splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"dynkv_{metric}"))

    wait("the limit of keepers", lambda: total("partitions_kept") == KEEPERS * PARTITIONS)
    for number in range(DELETED_KEYS):
        cluster.run(f"put doomed/{number} v", dyn)
        cluster.run(f"delete doomed/{number}", dyn)
    tombstones = 'bucket_tombstones{bucket="doomed"'
    wait("all copies of the tombstones", lambda: total(tombstones) == REPLICAS * DELETED_KEYS)
    cluster.run("bucket set doomed grace_ms=0", dyn)
    wait("the collection of tombstones", lambda: total(tombstones) == 0)


def use_features(cluster: Cluster, dyn: Path) -> None:
    """Runs all checks."""
    check_data(cluster, dyn)
    check_revocation(cluster, dyn)
    check_delete_wins(cluster, dyn)
    check_counters(cluster, dyn)
    check_one_life(cluster, dyn)
    check_quorums(cluster, dyn)
    check_keepers(cluster, dyn)


def read_kept(cluster: Cluster) -> dict[str, object]:
    """The settings and values that `use_features` has left, as the release reads them."""
    kept: dict[str, object] = {}
    for bucket, keys in KEPT.items():
        kept[bucket] = json.loads(cluster.run(f"bucket show {bucket} --json"))
        for key in keys:
            siblings = cluster.get(f"{bucket}/{key}")["siblings"]
            # The time that is left differs from read to read. `expires_ms` does not.
            kept[f"{bucket}/{key}"] = [sibling | {"ttl_ms": None} for sibling in siblings]
    return kept
