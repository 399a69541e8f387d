#!/usr/bin/env python3
"""Runs the Compose file and the Helm chart with a built image, without a container engine."""

import argparse
import json
import os
import re
import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from engine import Container, Engine
from network import ROOT, TARGET, expect, run, wait

KEYS = 2000


def compose(engine: Engine) -> None:
    file = ROOT / "ops/compose/compose.yaml"
    rendered = run("docker-compose", "-f", file, "--profile=tools", "config", "--format=json")
    services = json.loads(rendered)["services"]
    nodes = [name for name, service in services.items() if "ports" in service]

    def container(name: str, words: str = "") -> Container:
        service, mounts = services[name], []
        for mount in service["volumes"]:
            volume = engine.folder / "volumes" / mount["source"]
            if not volume.exists():
                # A new volume is a copy of its folder in the image.
                volume.parent.mkdir(exist_ok=True)
                run("cp", "-a", f"{engine.root}{mount['target']}", volume)
            source = volume / mount.get("volume", {}).get("subpath", "")
            mounts.append((source, mount["target"], mount.get("read_only", False)))
        args = words.split() or service.get("command") or []
        return Container(args, service.get("environment", {}), mounts)

    def up() -> None:
        engine.run(container("init"))
        for node in nodes:
            engine.start(node, node, container(node))
        wait("the founding", lambda: engine.run(container("create")))

    up()
    engine.run(container("dyn", "put carts/alice milk"))
    expect("down", [engine.stop(node) for node in nodes], [0, 0, 0])
    up()
    expect("a second up keeps the data", engine.run(container("dyn", "get carts/alice")), "milk")
    token = engine.run(container("dyn", "cert token app --role writer --ca /etc/dynkv/ca"))
    port = services["n1"]["ports"][0]
    value = engine.curl(
        *("--cacert", str(engine.folder / "volumes/files/ca/ca.pem")),
        *("--connect-to", f"::{engine.network.addresses['n1']}:{port['target']}"),
        *("-H", f"Authorization: Bearer {token}"),
        f"https://localhost:{port['published']}/v1/kv/carts/alice",
    )
    expect("HTTPS at localhost", value, "milk")


class Release:
    """Does for the release `shop` in the namespace `db` what Kubernetes would do."""

    def __init__(self, engine: Engine, values: list[str]) -> None:
        self.engine, self.values = engine, values
        self.secrets = engine.folder / "secrets"
        self.secrets.mkdir()
        self.pods: dict[str, Any] = {}
        self.job: Any = None
        self.dyn("cert ca --cluster shop --dir ca")

    def dyn(self, words: str) -> None:
        run(self.engine.root / "usr/bin/dyn", *words.split(), cwd=self.secrets)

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
                value = re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], variable["value"])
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
            mounts.append((source, mount["mountPath"], mount.get("readOnly", False)))
        return Container(container["args"], env, mounts)

    def claim(self, pod: str) -> Path:
        return self.engine.folder / "claims" / pod

    def start(self, pod: str) -> None:
        self.engine.start(pod, self.address(pod), self.container(pod, self.pods[pod]["template"]))

    def probe(self, pod: str, kind: str) -> str:
        (container,) = self.pods[pod]["template"]["spec"]["containers"]
        get = container[kind]["httpGet"]
        (port,) = (it["containerPort"] for it in container["ports"] if it["name"] == get["port"])
        url = f"{get['scheme']}://{self.engine.network.addresses[pod]}:{port}{get['path']}"
        # The kubelet checks no certificate.
        return self.engine.curl("--insecure", url)

    def wait_for(self, *kinds: str) -> None:
        wait(f"{kinds}", lambda: all(self.probe(pod, kind) for pod in self.pods for kind in kinds))

    def in_turn(self, while_stopped: Callable[[str], None]) -> None:
        """Like a drain, it waits for the probes only, and not for `minReadySeconds`."""
        for pod in self.pods:
            expect(f"{pod} stops gracefully", self.engine.stop(pod), 0)
            while_stopped(pod)
            self.start(pod)
            self.wait_for("startupProbe", "livenessProbe", "readinessProbe")


def chart(engine: Engine, values: list[str], growth: str, zones: list[str]) -> None:
    release = Release(engine, values)
    release.apply()
    release.wait_for("startupProbe", "livenessProbe")
    job = release.container("job", release.job["template"])
    wait("the founding", lambda: engine.run(job))
    founded = engine.run(job)
    release.wait_for("readinessProbe")

    def dyn(words: str, *mounts: tuple[Path, str, bool]) -> str:
        return engine.run(replace(job, args=words.split(), mounts=[*job.mounts, *mounts]))

    keys = [f"k{number}" for number in range(KEYS)]
    (engine.folder / "import").mkdir()
    entries = (json.dumps({"key": key, "value": "v" * 1000}) + "\n" for key in keys)
    (engine.folder / "import/keys").write_text("".join(entries))
    dyn("import /var/lib/dynkv/keys --bucket b", (engine.folder / "import", "/var/lib/dynkv", True))
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.1):
            key = f"k{len(keys)}"
            dyn(f"put b/{key} v")
            keys.append(key)

    def check(step: str) -> None:
        written = set(keys)
        expect(f"{step}: {len(written)} keys are kept", written - set(dyn("ls b").split()), set())
        expect(f"{step}: the job is safe to repeat", engine.run(job), founded)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            release.in_turn(lambda _: None)
            check("restarts")
            release.in_turn(lambda pod: shutil.rmtree(release.claim(pod)))
            check("new disks")
            release.apply("--set", growth)
            release.wait_for("readinessProbe")
            wait("transfers", lambda: dyn("transfers").startswith("nothing moves"))
            check("growth")
        finally:
            stop.set()
        writer.result()
    print(f"ok: none of {len(keys) - KEYS} puts has failed")
    members = json.loads(dyn("ring show --json"))["members"]
    expect("the zones of the members", sorted(member["zone"] for member in members), zones)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("image", type=Path)
    image = parser.parse_args().image
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    os.environ["PATH"] = f"{TARGET}/tools/conda/bin:{os.environ['PATH']}"
    os.umask(0o022)
    folder = Path(tempfile.mkdtemp(prefix="dynkv-containers-"))
    print(f"After a failure, the files and logs of the containers stay in {folder}.")
    zones = ["--values", str(ROOT / "ops/helm/zones.yaml")]
    checks: dict[str, Callable[[Engine], None]] = {
        "compose": compose,
        "chart": lambda engine: chart(engine, [], "nodes=5", ["default"] * 5),
        "zones": lambda engine: chart(
            engine, zones, "zones[0].nodes=2,zones[1].nodes=2", [*"aabbc"]
        ),
    }
    for name, check in checks.items():
        print(f"\n## {name}", flush=True)
        begun = time.monotonic()
        with closing(Engine(image, folder / name)) as engine:
            check(engine)
        print(f"{time.monotonic() - begun:.0f} s")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
