"""Enables the features that an upgraded cluster lacks, and uses them."""

import json
from collections.abc import Callable
from pathlib import Path

from cluster import EARLY, PARTITIONS, REPLICAS, WITHOUT_COUNTERS, Cluster, expect, wait

# The keepers of a partition. A cluster with more hosts adds the limit.
KEEPERS = REPLICAS + 6
DELETED_KEYS = 32


def check_data(cluster: Cluster, dyn: Path) -> None:
    """Expiry, conditions, maps and emptying work."""
    cluster.run("put sessions/once w --if-absent", dyn, (3,))
    cluster.run("map increment carts/alice milk 3", dyn)
    expect("the cart", cluster.run("map get carts/alice", dyn), "milk\t5\n")
    expect("the ttl", "ttl_ms" in cluster.get("sessions/once", dyn)["siblings"][0], wanted=True)
    wait("expiry", lambda: not cluster.get("sessions/short", dyn)["siblings"])
    dropped = json.loads(cluster.run("bucket drop carts --confirm carts --json", dyn))
    expect("the drop", dropped["deleted"], 1)


def check_revocation(cluster: Cluster, dyn: Path) -> None:
    """The history has the revocation."""
    expect("the revocation", "client gone" in cluster.run("cluster history", dyn), wanted=True)


def check_delete_wins(cluster: Cluster, dyn: Path) -> None:
    """An edit from before a logout does not undo it, whichever `dyn` sends the two."""
    # 0.1.0 cannot talk to later versions.
    for number, client in enumerate([dyn] if cluster.release == "0.1.0" else [dyn, cluster.dyn]):
        key = f"logins/{number}"
        cluster.run(f"put {key} first", client)
        context = cluster.get(key, client)["context"]
        cluster.run(f"delete {key}", client)
        cluster.run(f"put {key} late --context {context}", client)
        expect("the session after its logout", cluster.get(key, client)["siblings"], [])
        cluster.run(f"put {key} second", client)
        expect("the next session", cluster.run(f"get {key}", client), "second")


def check_counters(cluster: Cluster, dyn: Path) -> None:
    """Counters, touches and lifetimes of maps work, also beside the changes of 0.1.2."""
    expect("the counter", cluster.run("counter add views/home -2", dyn), "3\n")
    if cluster.release not in EARLY:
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
    clients = [dyn] if cluster.release in WITHOUT_COUNTERS else [dyn, cluster.dyn]
    for number, client in enumerate(clients):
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


# For each feature: commands that are refused without it, and a check after they have succeeded.
FEATURES: dict[str, tuple[list[str], Callable[[Cluster, Path], None] | None]] = {
    # A cluster of 0.1.0 may lack it.
    "moving": ([], None),
    "data": (
        [
            "bucket set sessions ttl=1h",
            "put sessions/short v --ttl 1s",
            "put sessions/once v --if-absent",
            "map increment carts/alice milk 2",
            "bucket empty nothing --confirm nothing",
        ],
        check_data,
    ),
    "revocation": (["cert revoke gone"], check_revocation),
    "delete_wins": (["bucket set logins delete_wins=true"], check_delete_wins),
    "counters": (
        [
            "counter add views/home 5",
            "touch sessions/once --ttl 2d",
            "map add wishes/alice tea --ttl 2d",
        ],
        check_counters,
    ),
    "regions": (["bucket set strict quorum=majority", "put strict/a v --quorum majority"], None),
    "one_life": (["bucket set lives one_life=true"], check_one_life),
    # These refuse no command.
    "resilience": ([], None),
    "long_history": ([], None),
    "keepers": ([], check_keepers),
    "sums": ([], None),
}


def use_features(cluster: Cluster, dyn: Path) -> None:
    """Checks the refusals of each feature that is off, enables it, and uses all features."""
    for state in json.loads(cluster.run("cluster features --json", dyn))["features"]:
        feature = state["feature"]
        if feature not in FEATURES:
            raise RuntimeError(f"add the feature {feature} to FEATURES in {__file__}")
        uses, check = FEATURES[feature]
        if state["state"] != "on":
            for words in uses:
                check_refusal(cluster, dyn, words, feature)
            print(cluster.run(f"cluster enable {feature}", dyn).strip(), flush=True)
        for words in uses:
            cluster.run(words, dyn)
        if check:
            check(cluster, dyn)
            print(f"the feature {feature} works", flush=True)


def check_refusal(cluster: Cluster, dyn: Path, words: str, feature: str) -> None:
    """Checks that a command fails, and says how to enable the feature."""
    try:
        cluster.run(words, dyn)
    except RuntimeError as error:
        if f"dyn cluster enable {feature}" in str(error):
            return
        raise
    raise RuntimeError(f"dyn {words} succeeds without the feature {feature}")
