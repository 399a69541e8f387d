#!/usr/bin/env python3
"""Runs the Helm chart with a built image, without a container engine."""

import argparse
import json
import os
import random
import re
import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from engine import Container, Engine
from network import ROOT, TARGET, expect, run, wait, writing

KEYS = 2000
# CoreDNS keeps an answer for up to 30 s.
LAG_S = 28
REDIS = "--set=redis=true"


def check_redis(engine: Engine, nodes: list[str], ca: Path, token: str) -> None:
    """Adds to a counter at the Redis port of each node."""
    cli = [*engine.network.enter("client"), "redis-cli", "--tls", "--cacert", str(ca), "-a", token]
    counts = [run(*cli, "-h", engine.network.addresses[node], "incr", "n") for node in nodes]
    expect("each node answers Redis clients", [it.strip() for it in counts], ["1", "2", "3"])


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces each `$(NAME)` by that variable, as Kubernetes does."""
    return re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], text)


class Release:
    """Does for the release `shop` in the namespace `db` what Kubernetes would do."""

    def __init__(self, engine: Engine, values: list[str]) -> None:
        self.engine, self.values = engine, values
        self.secrets = engine.folder / "secrets"
        self.secrets.mkdir()
        self.pods: dict[str, Any] = {}
        self.job: Any = None
        # The pods to which the service sends requests. The lock stands for the pause of `preStop`.
        self.endpoints: list[str] = []
        self.routing = threading.Lock()
        self.dyn("cert ca --cluster shop --dir ca")

    def dyn(self, words: str) -> str:
        return run(self.engine.root / "usr/bin/dyn", *words.split(), cwd=self.secrets)

    def address(self, pod: str) -> str:
        return f"{pod}.{self.pods[pod]['serviceName']}.db.svc.cluster.local"

    def apply(self, *more: str) -> None:
        """Installs or upgrades the release, with certificates for new pods."""
        chart = [f"{ROOT}/ops/helm/dynkv", *self.values, *more]
        objects = list(
            filter(None, yaml.safe_load_all(run("helm", "template", "shop", "-ndb", *chart)))
        )
        (self.job,) = (it["spec"] for it in objects if it["kind"] == "Job")
        for it in objects:
            for number in range(it["spec"]["replicas"] if it["kind"] == "StatefulSet" else 0):
                pod = f"{it['metadata']['name']}-{number}"
                if pod in self.pods:
                    expect(
                        f"{pod} is unchanged", it["spec"]["template"], self.pods[pod]["template"]
                    )
                self.pods[pod] = it["spec"]
        new = [pod for pod in self.pods if pod not in self.engine.running]
        for pod in new:
            self.dyn(f"cert node {pod} --ca ca --out shop-nodes --host shop.db.svc")
        if not (self.secrets / "shop-ops").exists():
            seeds = " ".join(f"--seed {self.address(pod)}:7400" for pod in new[:2])
            self.dyn(f"cert client ops --role admin --ca ca --out shop-ops/ops.toml {seeds}")
        for pod in new:
            self.start(pod)

    def container(self, pod: str, template: Any) -> Container:
        spec = template["spec"]
        (container,) = spec["containers"]
        security = spec["securityContext"]
        assert f"{security['runAsUser']}:{security['runAsGroup']}" == self.engine.config["User"]
        env: dict[str, str] = {}
        for variable in container["env"]:
            if "valueFrom" in variable:
                value = {"metadata.name": pod}[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                value = expand(variable["value"], env)
            env[variable["name"]] = value
        secrets = {volume["name"]: volume["secret"] for volume in spec["volumes"]}
        mounts = []
        for mount in container["volumeMounts"]:
            # Volumes belong to root, and to the group of the pod.
            if secret := secrets.get(mount["name"]):
                source = self.secrets / secret["secretName"]
                modes = dict.fromkeys(source.iterdir(), secret["defaultMode"])
            else:
                source = self.claim(pod)
                source.mkdir(parents=True, exist_ok=True)
                modes = {source: 0o2775}
            for path, mode in modes.items():
                os.chown(path, 0, security["fsGroup"])
                path.chmod(mode)
            source /= expand(mount.get("subPathExpr", ""), env)
            mounts.append((source, mount["mountPath"], mount.get("readOnly", False)))
        return Container(container["args"], env, mounts)

    def claim(self, pod: str) -> Path:
        return self.engine.folder / "claims" / pod

    def start(self, pod: str, lag_s: float = 0) -> None:
        container = self.container(pod, self.pods[pod]["template"])
        self.engine.start(pod, self.address(pod), container, lag_s)

    def probe(self, pod: str, kind: str) -> str:
        (container,) = self.pods[pod]["template"]["spec"]["containers"]
        get = container[kind]["httpGet"]
        (port,) = (it["containerPort"] for it in container["ports"] if it["name"] == get["port"])
        url = f"{get['scheme']}://{self.engine.network.addresses[pod]}:{port}{get['path']}"
        # The kubelet checks no certificate.
        return self.engine.curl("--insecure", url)

    def wait_for(self, *kinds: str) -> None:
        wait(f"{kinds}", lambda: all(self.probe(pod, kind) for pod in self.pods for kind in kinds))

    def in_turn(self, while_stopped: Callable[[str], None], lag_s: float = 0) -> None:
        """Like a drain, it waits for the probes only, and not for `minReadySeconds`."""
        for pod in self.pods:
            with self.routing:
                self.endpoints.remove(pod)
            expect(f"{pod} stops gracefully", self.engine.stop(pod), 0)
            while_stopped(pod)
            self.start(pod, lag_s)
            self.wait_for("startupProbe", "livenessProbe", "readinessProbe")
            self.endpoints.append(pod)

    def put(self, token: str, key: str) -> None:
        """Writes over HTTPS to any ready pod, as through the service, and does not try again."""
        with self.routing:
            address = self.engine.network.addresses[random.choice(self.endpoints)]
            self.engine.curl(
                *("--cacert", str(self.secrets / "ca/ca.pem"), "--connect-to", f"::{address}:"),
                *("-H", f"Authorization: Bearer {token}", "-XPUT", "-dv"),
                f"https://shop.db.svc:7480/v1/kv/b/{key}",
            )


def chart(engine: Engine, values: list[str], growth: str, zones: list[str]) -> None:
    release = Release(engine, values)
    release.apply()
    release.wait_for("startupProbe", "livenessProbe")
    job = release.container("job", release.job["template"])
    wait("the founding", lambda: engine.run(job))
    founded = engine.run(job)
    release.wait_for("readinessProbe")
    release.endpoints = list(release.pods)
    token = release.dyn("cert token app --role writer --ca ca").strip()

    def dyn(words: str, *mounts: tuple[Path, str, bool]) -> str:
        return engine.run(replace(job, args=words.split(), mounts=[*job.mounts, *mounts]))

    if REDIS in values:
        check_redis(engine, list(release.pods), release.secrets / "ca/ca.pem", token)
    keys = [f"k{number}" for number in range(KEYS)]
    (engine.folder / "import").mkdir()
    entries = (json.dumps({"key": key, "value": "v" * 1000}) + "\n" for key in keys)
    (engine.folder / "import/keys").write_text("".join(entries))
    dyn("import /var/lib/dynkv/keys --bucket b", (engine.folder / "import", "/var/lib/dynkv", True))

    put = partial(release.put, token)

    def check(step: str) -> None:
        written = set(keys)
        listed = set(dyn("ls --bucket b").split())
        expect(f"{step}: {len(written)} keys are kept", written - listed, set())
        expect(f"{step}: the job is safe to repeat", engine.run(job), founded)

    with writing(lambda key: dyn(f"put b/{key} v"), keys), writing(put, keys):
        release.in_turn(lambda _: None, LAG_S)
        check("restarts")
        release.in_turn(lambda pod: shutil.rmtree(release.claim(pod)))
        check("new disks")
        release.apply("--set", growth)
        release.wait_for("readinessProbe")
        wait("transfers", lambda: dyn("transfers").startswith("nothing moves"))
        check("growth")
    members = json.loads(dyn("ring show --json"))["members"]
    expect("the zones of the members", sorted(member["zone"] for member in members), zones)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("image", type=Path)
    parser.add_argument("--only", choices=["chart", "zones"], help="run one part")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    os.environ["PATH"] = f"{TARGET}/tools/conda/bin:{os.environ['PATH']}"
    os.umask(0o022)
    folder = Path(tempfile.mkdtemp(prefix="dynkv-containers-"))
    print(f"After a failure, the files and logs of the containers stay in {folder}.")
    zones = ["--values", str(ROOT / "ops/helm/zones.yaml")]
    checks: dict[str, Callable[[Engine], None]] = {
        "chart": lambda engine: chart(engine, [REDIS], "nodes=5", ["default"] * 5),
        "zones": lambda engine: chart(
            engine, zones, "zones[0].nodes=2,zones[1].nodes=2", [*"aabbc"]
        ),
    }
    for name, check in checks.items():
        if arguments.only not in (None, name):
            continue
        print(f"\n## {name}", flush=True)
        begun = time.monotonic()
        with closing(Engine(arguments.image, folder / name)) as engine:
            check(engine)
        print(f"{time.monotonic() - begun:.0f} s")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
