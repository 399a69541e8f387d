#!/usr/bin/env python3
"""Runs the Helm chart and its documented rollouts on Kubernetes' API server and controllers."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from control_plane import CLAIMS, PODS, Api, Kubelet, control_plane, is_ready
from network import ROOT, TARGET, expect, run, wait

RELEASED = "564d461"
# How long the controllers and the script get to do something wrong.
QUIET_S = 10
PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm", "openssl", "ip"]


def chart_of(commit: str, folder: Path) -> Path:
    folder.mkdir(exist_ok=True)
    run("git", "-C", ROOT, "archive", f"--output={folder}/chart.tar", commit, "ops/helm/dynkv")
    run("tar", "-xf", "chart.tar", cwd=folder)
    return folder / "ops/helm/dynkv"


class Release:
    """The release `shop` in the namespace `db`."""

    def __init__(self, kubelet: Kubelet, chart: Path, released: Path, values: list[str]) -> None:
        self.api, self.kubelet = kubelet.api, kubelet
        self.chart, self.released, self.values = chart, released, values

    def install(self, chart: Path | None = None) -> list[str]:
        """Returns the names of the pods, when all are ready."""
        values = [*self.values, "--set=storage.className=ssd"]
        run("helm", "install", "shop", chart or self.chart, "-ndb", *values)
        self.restart()
        self.kubelet.down.clear()
        return sorted(self.api.pods())

    def shell(self, commands: str) -> str:
        return run("bash", "-ec", commands.replace("ops/helm/dynkv", str(self.chart)), cwd=ROOT)

    def upgrade(self, value: str) -> None:
        values = [*self.values, "--set", value]
        run("helm", "upgrade", "shop", self.chart, "-ndb", "--reset-then-reuse-values", *values)

    def restart(self, *pods: str) -> None:
        run(ROOT / "ops/helm/restart", "db", "shop", *pods)

    def follow(self, heading: str) -> None:
        """Runs the first block of commands below a heading of the documentation."""
        section = (ROOT / "docs/containers.md").read_text().split(f"### {heading}\n")[1]
        self.shell(section.split("```sh\n")[1].split("```")[0])

    def restart_waits(self) -> None:
        command = f"DYNKV_WAIT_S={QUIET_S} ops/helm/restart db shop"
        refused("the script waits", "still waiting", lambda: self.shell(command))

    def uids(self, path: str = PODS) -> dict[str, str]:
        items = self.api.pods() if path == PODS else self.api.items(path)
        return {name: it["metadata"]["uid"] for name, it in items.items()}

    def make_sick(self, pod: str) -> None:
        self.kubelet.sick.add(pod)
        wait(f"{pod} is not ready", lambda: not is_ready(self.api.pods()[pod]))

    def expect_one_down(self) -> None:
        several = [sorted(pods) for pods in list(self.kubelet.down) if len(pods) > 1]
        expect("no two pods were down together", several, [])

    def expect_log(self, level: str) -> None:
        variable = {"name": "DYN_LOG", "value": level}
        found = [variable in it["spec"]["containers"][0]["env"] for it in self.api.pods().values()]
        expect("all pods have the change", found, [True] * 3)


def refused(what: str, text: str, action: Callable[[], object]) -> None:
    try:
        action()
    except RuntimeError as error:
        expect(what, text if text in str(error) else str(error), text)
    else:
        raise AssertionError(f"{what}: it has succeeded")


def upgrade_from_the_release(release: Release) -> None:
    release.install(release.released)
    release.follow("Upgrade or change settings")
    release.expect_log("debug")
    release.expect_one_down()


def upgrade_with_an_unready_pod(release: Release) -> None:
    first, *_ = release.install()
    release.make_sick(first)
    release.upgrade("env.DYN_LOG=debug")
    release.restart_waits()
    release.expect_one_down()
    release.kubelet.sick.clear()
    release.restart()
    release.expect_log("debug")
    release.expect_one_down()


def rollback_of_a_bad_change(release: Release) -> None:
    release.install()
    release.upgrade("env.BROKEN=yes")
    release.restart_waits()
    release.shell("helm rollback shop -ndb")
    release.restart()
    release.expect_one_down()


def drain_with_a_missing_pod(release: Release) -> None:
    first, second, _ = release.install()
    run("kubectl", "-ndb", "create", "quota", "none", "--hard=pods=0")
    wait("the quota", lambda: "used" in run("kubectl", "-ndb", "get", "quota", "-oyaml"))
    run("kubectl", "-ndb", "delete", "pod", first)
    time.sleep(QUIET_S)
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": second}}
    refused(
        "the budget protects the next pod",
        "disruption budget",
        lambda: release.api.call("POST", f"{PODS}/{second}/eviction", eviction),
    )


def larger_disks(release: Release) -> None:
    release.install()
    pods = release.uids()
    refused("Helm names the way", "Larger disks", lambda: release.upgrade("storage.size=20Gi"))
    release.follow("Larger disks")
    release.restart()
    expect("no pod has stopped", release.uids(), pods)
    release.upgrade("zones[0].nodes=2" if release.values else "nodes=4")
    release.restart()
    sizes = [it["spec"]["resources"]["requests"] for it in release.api.items(CLAIMS).values()]
    expect("old and new claims have the size", sizes, [{"storage": "20Gi"}] * 4)


def new_disk(release: Release) -> None:
    _, second, _ = release.install()
    claims = release.uids(CLAIMS)
    run("kubectl", "-ndb", "delete", "pvc", f"data-{second}", "--wait=false")
    release.restart(second)
    new = [name for name, uid in release.uids(CLAIMS).items() if uid != claims[name]]
    expect("one claim is new", new, [f"data-{second}"])
    release.expect_one_down()


CHECKS = [
    upgrade_from_the_release,
    upgrade_with_an_unready_pod,
    rollback_of_a_bad_change,
    drain_with_a_missing_pod,
    larger_disks,
    new_disk,
]


def empty_namespace(api: Api) -> None:
    run("kubectl", "-ndb", "delete", "statefulset,job", "--all", "--ignore-not-found")
    run("kubectl", "-ndb", "delete", "pod", "--all", "--force", "--ignore-not-found")
    run("kubectl", "delete", "namespace", "db", "--ignore-not-found")
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "db", "labels": labels}})


def check_all(api: Api, chart: Path, released: Path) -> list[str]:
    """Returns the names of the checks that have failed."""
    ssd = {"metadata": {"name": "ssd"}, "provisioner": "none", "allowVolumeExpansion": True}
    api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", ssd)
    failed = []
    for values in [], ["--values", str(ROOT / "ops/helm/zones.yaml")]:
        for check in CHECKS:
            name = check.__name__.replace("_", " ") + (", in zones" if values else "")
            print(f"\n## {name}", flush=True)
            empty_namespace(api)
            kubelet = Kubelet(api)
            with kubelet.running():
                try:
                    check(Release(kubelet, chart, released, values))
                except (AssertionError, RuntimeError, TimeoutError) as error:
                    print(f"FAILED: {error}", flush=True)
                    failed.append(name)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", help="check the chart of this commit instead of this tree's")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    tools = f"{TARGET}/kubernetes/bin:{TARGET}/tools/conda/bin"
    os.environ["PATH"] = f"{tools}:{os.environ['PATH']}"
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        parser.error(f"install {', '.join(missing)}: see ops/package/README.md")
    if not arguments.inside:
        # A network with only loopback, in which no command can reach a real cluster.
        sys.exit(subprocess.call(["unshare", "--net", sys.executable, *sys.argv, "--inside"]))
    run("ip", "link", "set", "lo", "up")
    folder = Path(tempfile.mkdtemp(prefix="dynkv-controllers-"))
    os.environ.update(HOME=str(folder), DYNKV_WAIT_S="120")
    released = chart_of(RELEASED, folder / "released")
    chart = ROOT / "ops/helm/dynkv"
    if arguments.commit:
        chart = chart_of(arguments.commit, folder / "chosen")
    with control_plane(folder / "cluster") as api:
        failed = check_all(api, chart, released)
    if failed:
        sys.exit(f"\nfailed: {'; '.join(failed)}. The logs are in {folder}.")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
