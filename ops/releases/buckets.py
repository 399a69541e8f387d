"""The ways in which clients use the buckets during an upgrade.

Each looks like a bucket of plain values, so that one writer can check them all.
"""

import importlib.util
import json
import ssl
import sys
from collections import Counter
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol

from cluster import ANSWERED, Cluster, expect, wait

ATTEMPTS_MAX = 5
TTL_MS = 3_600_000
# The bucket whose maps have one life. The other ways use the bucket `b`.
LIVES = "hashes"


class Bucket(Protocol):
    """What the checks need of a client."""

    def get(self, key: str) -> str | None:
        """The value of a key."""

    def put(self, key: str, value: str) -> object:
        """Replaces the value."""

    def delete(self, key: str) -> object:
        """Deletes the value."""


class DataClient(Protocol):
    """What the checks need for conditions, lifetimes, maps and counters."""

    def read(self, key: str) -> tuple[str | None, str, float | None]:
        """The value of a key, its tag, and the milliseconds until it expires."""

    def put_if(self, key: str, value: str, tag: str | None, ttl_ms: int) -> bool:
        """Writes if the key has this tag, or without a tag if it is absent. Says whether it did."""

    def read_map(self, key: str) -> dict[str, str]:
        """The fields of a map, with their values or quantities."""

    def change_map(self, key: str, value: str) -> None:
        """Assigns the field `value`, and increments the field `puts`."""

    def clear_map(self, key: str) -> None:
        """Removes all fields."""

    def read_counter(self, key: str) -> int:
        """The value of a counter."""

    def add(self, key: str, amount: int) -> bool:
        """Adds to a counter. Returns False if the outcome is unknown."""

    def reset(self, key: str) -> None:
        """Sets a counter to 0."""

    def touch(self, key: str, ttl_ms: int) -> None:
        """Prolongs a key."""


class Command:
    """The command `dyn`, as a `Bucket` and a `DataClient`."""

    def __init__(self, cluster: Cluster, dyn: Path) -> None:
        self.cluster = cluster
        self.dyn = dyn

    def get(self, key: str) -> str | None:
        """All siblings, so that a surplus one is a difference."""
        return self.read(key)[0]

    def put(self, key: str, value: str) -> object:
        """See `Bucket`."""
        return self.cluster.run(f"put b/{key} {value}", self.dyn)

    def delete(self, key: str) -> object:
        """See `Bucket`."""
        return self.cluster.run(f"delete b/{key}", self.dyn)

    def read(self, key: str) -> tuple[str | None, str, float | None]:
        """See `DataClient`."""
        read = self.cluster.get(f"b/{key}", self.dyn)
        value = " and ".join(sibling["value"] for sibling in read["siblings"]) or None
        return value, read.get("tag", ""), read["siblings"][0].get("ttl_ms") if value else None

    def put_if(self, key: str, value: str, tag: str | None, ttl_ms: int) -> bool:
        """See `DataClient`."""
        condition = f"--if-tag {tag}" if tag else "--if-absent"
        try:
            self.cluster.run(f"put b/{key} {value} --ttl {ttl_ms}ms {condition}", self.dyn)
        except RuntimeError as error:
            # Older releases give other refusals the same exit code. If a leader stops before it
            # has refused the write, the outcome is unknown, and the next read checks it.
            if "has changed" not in str(error):
                raise
            return False
        return True

    def read_map(self, key: str) -> dict[str, str]:
        """See `DataClient`."""
        lines = self.cluster.run(f"map get b/{key}", self.dyn, ANSWERED).splitlines()
        return dict(line.split("\t") for line in lines)

    def change_map(self, key: str, value: str) -> None:
        """See `DataClient`."""
        self.cluster.run(f"map assign b/{key} value {value}", self.dyn)
        self.cluster.run(f"map increment b/{key} puts", self.dyn)

    def clear_map(self, key: str) -> None:
        """See `DataClient`."""
        self.cluster.run(f"map clear b/{key}", self.dyn)

    def read_counter(self, key: str) -> int:
        """See `DataClient`."""
        return int(self.cluster.run(f"counter get b/{key}", self.dyn))

    def add(self, key: str, amount: int) -> bool:
        """See `DataClient`."""
        return bool(self.cluster.run(f"counter add b/{key} {amount}", self.dyn, (0, 5)))

    def reset(self, key: str) -> None:
        """See `DataClient`."""
        self.cluster.run(f"counter reset b/{key}", self.dyn)

    def touch(self, key: str, ttl_ms: int) -> None:
        """See `DataClient`."""
        self.cluster.run(f"touch b/{key} --ttl {ttl_ms}ms", self.dyn)


def import_client(name: str, sources: Path) -> ModuleType:
    """Imports the Python client of these sources as `name`, so that two versions can coexist."""
    path = sources / "clients" / "python" / "src" / "dynkv" / "__init__.py"
    spec = importlib.util.spec_from_file_location(name, path)
    if not spec or not spec.loader:
        raise ImportError(f"{path} is no module")
    package = importlib.util.module_from_spec(spec)
    sys.modules[name] = package
    spec.loader.exec_module(package)
    return package


class Python:
    """A version of the Python client as a `DataClient`."""

    def __init__(self, cluster: Cluster, package: ModuleType, gateways: list[str]) -> None:
        self.package = package
        store = package.connect(
            *(f"https://{cluster.gateways[name]}" for name in gateways),
            token=cluster.run("cert token app --role writer --ca ca").strip(),
            tls=ssl.create_default_context(cafile=cluster.folder / "ca" / "ca.pem"),
        )
        self.bucket: Any = store.bucket("b")

    def read(self, key: str) -> tuple[str | None, str, float | None]:
        """See `DataClient`."""
        read = self.bucket.read(key)
        return " and ".join(read.values) or None, read.tag, read.ttl_s and read.ttl_s * 1000

    def put_if(self, key: str, value: str, tag: str | None, ttl_ms: int) -> bool:
        """See `DataClient`."""
        try:
            self.bucket.put(key, value, ttl_s=ttl_ms / 1000, if_tag=tag, if_absent=not tag)
        except self.package.ConditionError:
            return False
        return True

    def read_map(self, key: str) -> dict[str, str]:
        """See `DataClient`."""
        read = self.bucket.map(key).read()
        return {name: str(value) for name, value in (read.values | read.quantities).items()}

    def change_map(self, key: str, value: str) -> None:
        """See `DataClient`."""
        self.bucket.map(key).change(assign={"value": value}, increment={"puts": 1})

    def clear_map(self, key: str) -> None:
        """See `DataClient`."""
        self.bucket.map(key).change(clear=True)

    def read_counter(self, key: str) -> int:
        """See `DataClient`."""
        return int(self.bucket.counter(key).get())

    def add(self, key: str, amount: int) -> bool:
        """See `DataClient`."""
        try:
            self.bucket.counter(key).add(amount)
        except self.package.RequestError as error:
            if error.outcome != "unknown":
                raise
            return False
        return True

    def reset(self, key: str) -> None:
        """See `DataClient`."""
        self.bucket.counter(key).reset()

    def touch(self, key: str, ttl_ms: int) -> None:
        """See `DataClient`."""
        self.bucket.touch(key, ttl_ms / 1000)


class Sessions:
    """Values that expire, and that only conditional writes change."""

    def __init__(self, client: DataClient) -> None:
        self.client = client

    def get(self, key: str) -> str | None:
        """Also checks that the value has kept its expiry."""
        value, _, left_ms = self.client.read(key)
        expect(f"the expiry of {key}", left_ms is not None, value is not None)
        return value

    def put(self, key: str, value: str) -> None:
        """Also checks that the same condition does not hold twice."""
        old, tag, _ = self.client.read(key)
        for text, holds in (value, True), ("stale", False):
            written = self.client.put_if(key, text, tag if old else None, TTL_MS)
            expect(f"the condition for {text} in {key}", written, holds)

    def delete(self, key: str) -> None:
        """Lets the value expire."""
        written = self.client.put_if(key, "ends", self.client.read(key)[1], 1)
        expect(f"the condition for the end of {key}", written, wanted=True)
        wait(f"the expiry of {key}", lambda: self.client.read(key)[0] is None)


class TouchedSessions(Sessions):
    """Sessions that a touch prolongs after each put."""

    def get(self, key: str) -> str | None:
        """Also checks that the touch is still in effect."""
        value, _, left_ms = self.client.read(key)
        expect(f"the touch of {key}", (left_ms or 0) > TTL_MS, value is not None)
        return value

    def put(self, key: str, value: str) -> None:
        """See `Bucket`."""
        super().put(key, value)
        self.client.touch(key, 24 * TTL_MS)


class Maps:
    """Maps with the value in one field, and the number of its puts in another."""

    def __init__(self, client: DataClient) -> None:
        self.client = client
        self.puts: Counter[str] = Counter()

    def get(self, key: str) -> str | None:
        """Also checks that each increment has counted once."""
        fields = self.client.read_map(key)
        expect(f"the number of puts in {key}", int(fields.get("puts", 0)), self.puts[key])
        return fields.get("value")

    def put(self, key: str, value: str) -> None:
        """See `Bucket`."""
        self.client.change_map(key, value)
        self.puts[key] += 1

    def delete(self, key: str) -> None:
        """See `Bucket`."""
        self.client.clear_map(key)
        del self.puts[key]


class MapsWithOneLife:
    """Maps that each put shortens, and that a late change does not bring back after a delete."""

    def __init__(self, cluster: Cluster, dyn: Path) -> None:
        self.cluster = cluster
        self.dyn = dyn

    def get(self, key: str) -> str | None:
        """Also checks that all fields have the shortened lifetime."""
        siblings = self.cluster.get(f"{LIVES}/{key}", self.dyn)["siblings"]
        is_short = all(sibling["ttl_ms"] <= 2 * TTL_MS for sibling in siblings)
        expect(f"whether {key} is shortened", is_short, wanted=True)
        values = [sibling["value"] for sibling in siblings if sibling["field"] != "puts"]
        return " and ".join(values) or None

    def put(self, key: str, value: str) -> None:
        """See `Bucket`."""
        self.cluster.run(f"map assign {LIVES}/{key} value {value} --ttl {9 * TTL_MS}ms", self.dyn)
        self.cluster.run(f"map increment {LIVES}/{key} puts --ttl {TTL_MS}ms", self.dyn)

    def delete(self, key: str) -> None:
        """See `Bucket`."""
        read = json.loads(self.cluster.run(f"map get {LIVES}/{key} --json", self.dyn))
        self.cluster.run(f"delete {LIVES}/{key}", self.dyn)
        late = f"map assign {LIVES}/{key} seen late --context {read['context']}"
        self.cluster.run(late, self.dyn)


class Counters:
    """Counters, in which the value `vN` is the count N + 1, and 0 stands for no value."""

    def __init__(self, client: DataClient) -> None:
        self.client = client
        self.unknown: Counter[str] = Counter()

    def counter(self, key: str) -> str:
        """The counter of a key. An unknown addition may count later, so a new counter follows."""
        return f"{key}.{self.unknown[key]}"

    def get(self, key: str) -> str | None:
        """See `Bucket`."""
        count = self.client.read_counter(self.counter(key))
        return f"v{count - 1}" if count else None

    def put(self, key: str, value: str) -> None:
        """Adds the difference."""
        for _ in range(ATTEMPTS_MAX):
            counter = self.counter(key)
            if self.client.add(counter, int(value[1:]) + 1 - self.client.read_counter(counter)):
                return
            print(f"repeated: an addition to {counter} has an unknown outcome", flush=True)
            self.unknown[key] += 1
        raise RuntimeError(f"{ATTEMPTS_MAX} additions to {key} in a row have an unknown outcome")

    def delete(self, key: str) -> None:
        """See `Bucket`."""
        self.client.reset(self.counter(key))


def of_dyn(cluster: Cluster, dyn: Path) -> list[Bucket]:
    """All ways in which `dyn` uses a cluster."""
    command = Command(cluster, dyn)
    return [command, *with_data(command), MapsWithOneLife(cluster, dyn)]


def of_python(cluster: Cluster, package: ModuleType, gateways: list[str]) -> list[Bucket]:
    """All ways in which a Python client uses these gateways."""
    python = Python(cluster, package, gateways)
    return [python.bucket, *with_data(python)]


def with_data(client: DataClient) -> list[Bucket]:
    """The ways that use conditions, lifetimes, maps and counters."""
    return [Sessions(client), Maps(client), TouchedSessions(client), Counters(client)]
