"""Kubernetes' API server and controllers on loopback, and a stand-in for the kubelet."""

import json
import os
import secrets
import ssl
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from network import run, wait

SERVER = "https://127.0.0.1:6443"
CONTROLLERS = "statefulset,disruption,garbagecollector,job,namespace,resourcequota,serviceaccount"
PODS = "/api/v1/namespaces/db/pods"
CLAIMS = "/api/v1/namespaces/db/persistentvolumeclaims"
# A pod that gets ready has been so for long, which saves the wait for `minReadySeconds`.
LONG_AGO = "2020-01-01T00:00:00Z"


class Api:
    """Requests to the API server, as an administrator."""

    def __init__(self, token: str, certificate: Path) -> None:
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        self.token = token

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Returns the answer, or None if the object is gone or has changed."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        try:
            with self.opener.open(request, timeout=60) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            if error.code in (404, 409):
                return None
            raise RuntimeError(f"{method} {path}: {error.read().decode()}") from error

    def items(self, path: str) -> dict[str, Any]:
        return {it["metadata"]["name"]: it for it in self.call("GET", path)["items"]}

    def pods(self) -> dict[str, Any]:
        return self.items(f"{PODS}?labelSelector=app.kubernetes.io/component%3Dnode")


@contextmanager
def control_plane(folder: Path) -> Iterator[Api]:
    """Starts an empty cluster, which `kubectl` and `helm` then use. Its ports are fixed."""
    folder.mkdir()
    token, key, certificate = secrets.token_hex(), folder / "key.pem", folder / "certificate.pem"
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    subject = "-subj /CN=api -addext subjectAltName=IP:127.0.0.1"
    words = f"req -x509 -newkey rsa:2048 -nodes {subject}".split()
    run("openssl", *words, "-keyout", key, "-out", certificate)
    os.environ["KUBECONFIG"] = str(folder / "kubeconfig")
    for setting in [
        f"set-cluster test --server={SERVER} --certificate-authority={certificate}",
        f"set-credentials admin --token={token}",
        "set-context test --cluster=test --user=admin",
        "use-context test",
    ]:
        run("kubectl", "config", *setting.split())
    with ExitStack() as stack:

        def start(program: str, options: str) -> None:
            log = stack.enter_context((folder / f"{program}.log").open("w"))
            command = [program, *options.split()]
            process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        start("etcd", "--data-dir=etcd --unsafe-no-fsync")
        start(
            "kube-apiserver",
            f"""--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
            --service-cluster-ip-range=10.96.0.0/24 --token-auth-file=tokens.csv
            --tls-cert-file={certificate} --tls-private-key-file={key}
            --service-account-key-file={key} --service-account-signing-key-file={key}
            --service-account-issuer={SERVER}""",
        )
        wait("the API server", lambda: run("kubectl", "get", "--raw", "/readyz"))
        start(
            "kube-controller-manager",
            f"""--kubeconfig=kubeconfig --leader-elect=false --secure-port=0
            --controllers={CONTROLLERS},persistentvolumeclaim-protection-controller""",
        )
        yield Api(token, certificate)


def is_ready(pod: Any) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Kubelet:
    """Binds the claims and runs the pods of the namespace `db`, without any container."""

    def __init__(self, api: Api) -> None:
        self.api = api
        # The names of pods that do not get ready. Nor does a pod with the variable BROKEN.
        self.sick: set[str] = set()
        # Each set of pods that were missing or not ready at the same time.
        self.down: set[frozenset[str]] = set()
        self.known: set[str] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()

        def loop() -> None:
            while not stop.wait(0.3):
                self.step()

        with ThreadPoolExecutor() as pool:
            ended = pool.submit(loop)
            try:
                yield
            finally:
                stop.set()
                ended.result()

    def step(self) -> None:
        """Moves each object on by one state, so that the next step sees every state."""
        call, pods = self.api.call, self.api.pods()
        self.known |= pods.keys()
        self.down.add(frozenset(self.known - {name for name in pods if is_ready(pods[name])}))
        for name, claim in self.api.items(CLAIMS).items():
            if claim["status"]["phase"] == "Pending":
                call("PATCH", f"{CLAIMS}/{name}", {"spec": {"volumeName": name}})
                call("PATCH", f"{CLAIMS}/{name}/status", {"status": {"phase": "Bound"}})
        for name, pod in pods.items():
            path, same = f"{PODS}/{name}", {"uid": pod["metadata"]["uid"]}
            variables = [it["name"] for it in pod["spec"]["containers"][0]["env"]]
            ready = name not in self.sick and "BROKEN" not in variables
            if "deletionTimestamp" in pod["metadata"]:
                call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": same})
            elif "nodeName" not in pod["spec"]:
                # Like the scheduler, which waits while the claim is missing or being deleted.
                claim = call("GET", f"{CLAIMS}/data-{name}")
                if claim and "deletionTimestamp" not in claim["metadata"]:
                    binding = {"metadata": {"name": name}, "target": {"name": "machine"}}
                    call("POST", f"{path}/binding", binding)
            elif pod["status"]["phase"] == "Pending" or ready != is_ready(pod):
                condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": LONG_AGO}
                status = {"phase": "Running", "conditions": [condition]}
                version = {"resourceVersion": pod["metadata"]["resourceVersion"]}
                call("PATCH", f"{path}/status", {"metadata": version, "status": status})
