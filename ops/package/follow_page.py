#!/usr/bin/env python3
"""Follows docs/deploy.md word for word with a built package, while two clients write."""

import argparse
import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from hosts import Host
from network import ROOT, WAIT_S, Network, expect, run, wait

NODES = ["db1", "db2", "db3"]
END = "@@@@"


class Operator:
    """One shell on the operator's machine."""

    def __init__(self, host: Host, stack: ExitStack) -> None:
        self.host = host
        pipe = subprocess.PIPE
        self.shell = stack.enter_context(
            subprocess.Popen(
                host.shell(), stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
            )
        )

    def type(self, commands: str) -> str:
        """Runs commands, and returns what they print."""
        assert self.shell.stdin and self.shell.stdout
        # From a file, because ssh would read the following commands as its input.
        (self.host.root / "typed").write_text(commands)
        print(f"source /typed < /dev/null; echo; echo {END}", file=self.shell.stdin, flush=True)
        output = ""
        for line in self.shell.stdout:
            if line.strip() == END:
                return output.strip()
            # Without the progress of dpkg.
            if not line.startswith("(Reading database"):
                output += line
        raise RuntimeError(f"a command has failed:\n{commands}\n{output}")


def with_lower_version(package: Path, folder: Path) -> Path:
    files, copy = folder / "unpacked", folder / "dynkv_before.deb"
    run("dpkg-deb", "--raw-extract", package, files)
    control = files / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>~before", control.read_text()))
    run("dpkg-deb", "-Znone", "--build", files, copy)
    return copy


class Check:
    """What must hold after each section of the page. A method has the name of its heading."""

    def __init__(self, hosts: dict[str, Host], stack: ExitStack) -> None:
        self.hosts, self.stack = hosts, stack
        self.own = hosts["operator"]
        self.operator = Operator(self.own, stack)
        self.output = ""
        self.pids: list[str] = []
        self.writer: subprocess.Popen[str] | None = None

    def main_pids(self) -> list[str]:
        return [self.hosts[node].run("systemctl show -P MainPID dynkv") for node in NODES]

    def query(self, expression: str) -> list[str]:
        url = "http://localhost:9090/api/v1/query"
        answer = self.own.run(f"curl -fsS {url} --data-urlencode 'query={expression}'")
        return [sample["value"][1] for sample in json.loads(answer)["data"]["result"]]

    def statuses(self, token: str) -> set[str]:
        """How the nodes answer a get with the token in this variable of the shell."""
        curl = "curl -s -o /dev/null -w '%{http_code}' --cacert shop/ca/ca.pem"
        curl += f' -H "Authorization: Bearer ${token}"'
        urls = [f"https://{node}.example.com:7480/v1/kv/carts/alice" for node in NODES]
        return {self.operator.type(f"{curl} {url}") for url in urls}

    def write_the_files(self) -> None:
        page = (ROOT / "docs/deploy.md").read_text()
        members = re.findall(r"--member \S+", self.output)
        expect(
            "the printed members are those of the page", members, re.findall(r"--member \S+", page)
        )
        expect("the package starts no node", self.own.run("systemctl show -P MainPID dynkv"), "0")
        expect("man pages", self.own.run("man -w dyn-node-start").endswith(".1.gz"), True)

    def start_the_nodes(self) -> None:
        db1 = self.hosts["db1"]
        expect(
            "systemd-analyze verify", db1.run("sudo systemd-analyze verify dynkv.service 2>&1"), ""
        )
        print(db1.run("sudo systemd-analyze security --threshold=20 dynkv").splitlines()[-1])
        expect("private data", db1.run("stat -c '%U %a' /var/lib/dynkv"), "dynkv 700")
        self.pids = self.main_pids()
        expect("the node's user", db1.run(f"stat -c %U /proc/{self.pids[0]}"), "dynkv")

    def create_a_cluster(self) -> None:
        expect("the value is read", self.output.endswith("milk"), True)
        self.operator.type(
            "first_token=$token\n"
            "dyn cert token writer --role writer --ca shop/ca > writer.token\n"
            "dyn cert client writer --role writer --ca shop/ca --out writer.toml "
            + " ".join(f"--seed {node}.example.com:7400" for node in NODES)
        )
        shutil.copytree(ROOT / "clients/python/src/dynkv", self.own.home / "dynkv")
        # Debian's Python and httptools are older than the client needs.
        prefix = self.own.home / "python"
        run("micromamba", "create", "-yq", "-p", prefix, "-c", "conda-forge", "python=3.15", "pip")
        run(prefix / "bin/python", "-m", "pip", "install", "httptools==0.9.0")
        shutil.copy(Path(__file__).with_name("writer.py"), self.own.home)
        command, pipe = [*self.own.shell(), "-c", "python/bin/python writer.py"], subprocess.PIPE
        self.writer = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self.stack.enter_context(self.writer)

    def monitor_it(self) -> None:
        wait("Prometheus sees six nodes", lambda: self.query("sum(dynkv_serving)") == ["6"])
        rules = self.own.run("curl -fsS http://localhost:9090/api/v1/rules")
        expect("Prometheus has the alerts", "DynkvMemberDown" in rules, True)

    def renew_certificates(self) -> None:
        for node in NODES:
            get = (
                "import ssl; print(ssl.get_server_certificate("
                f"('{node}.example.com', 7480), ca_certs='shop/ca/ca.pem'))"
            )
            issued = (self.own.home / f"shop/{node}/{node}.pem").read_text()
            self.wait_for_part(f"{node} presents a new certificate", f'python3 -c "{get}"', issued)
        expect("HTTPS works with the new certificates", self.statuses("token"), {"200"})
        expect("no node was restarted", self.main_pids(), self.pids)

    def wait_for_part(self, what: str, script: str, text: str) -> None:
        wait(what, lambda: "".join(self.own.run(script).split()) in "".join(text.split()))
        print(f"ok: {what}")

    def revoke_a_credential(self) -> None:
        wait("all nodes refuse the old token", lambda: self.statuses("first_token") == {"401"})
        expect("the new token works, and the old one is refused", self.statuses("token"), {"200"})

    def upgrade(self) -> None:
        expect("the package restarts no node", self.main_pids(), self.pids)

    def restart_all_nodes(self) -> None:
        for node, pid in zip(NODES, self.main_pids(), strict=True):
            # The link of a process that runs a replaced file ends with "(deleted)".
            program = self.hosts[node].run(f"sudo readlink /proc/{pid}/exe")
            expect(f"{node} runs the new program", program, "/usr/bin/dyn")
        expect("the old token is still refused", self.statuses("first_token"), {"401"})

    def add_a_host(self) -> None:
        self.operator.type(f"timeout {WAIT_S} dyn node removable db4 --wait")
        wait("Prometheus sees eight members", lambda: self.query("min(dynkv_members)") == ["8"])
        self.pids = self.main_pids()

    def give_a_host_more_cores(self) -> None:
        wait("Prometheus sees the new node", lambda: self.query("sum(dynkv_serving)") == ["7"])
        self.operator.type(f"timeout {WAIT_S} dyn node removable db1 --wait")
        expect("no host was restarted", self.main_pids(), self.pids)

    def end(self) -> None:
        assert self.writer
        clients = json.loads(self.writer.communicate(timeout=WAIT_S)[0])
        for name, client in clients.items():
            print(f"{name}: {client['puts']} puts, the slowest in {client['slowest_s']} s")
            found = (client["puts"] > 0, client["failed"], client["lost"])
            expect(f"{name}: no request has failed, and no key is lost", found, (True, [], []))

        db1, disk = self.hosts["db1"], "sudo grep '\"disk\"' /var/lib/dynkv/db1/node.json"
        before = db1.run(disk)
        db1.run("sudo apt-get purge -y dynkv")
        expect("a purge stops the node", db1.run("systemctl show -P MainPID dynkv"), "0")
        self.operator.type(
            "send_package db1 new/dynkv_*.deb\n"
            "ssh db1.example.com sudo systemctl enable --now dynkv\n"
            f"timeout {WAIT_S} dyn node removable db1 --wait"
        )
        expect("a purge keeps the data and the configuration", db1.run(disk), before)

        db1.run(
            "sudo systemctl stop dynkv\n"
            "echo 'none /var/lib/dynkv broken defaults' | sudo tee -a /etc/fstab\n"
            "sudo systemctl daemon-reload"
        )
        started = db1.run("sudo systemctl start dynkv 2>&1 || true")
        expect("no start without the volume", "dependency job" in started, True)


def follow(check: Check) -> None:
    for section in (ROOT / "docs/deploy.md").read_text().split("\n## ")[1:]:
        heading = section.splitlines()[0]
        blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
        if blocks:
            print(f"\n## {heading}", flush=True)
            check.output = "\n".join(map(check.operator.type, blocks))
            print(check.output)
            getattr(check, heading.lower().replace(" ", "_"))()
    check.end()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path)
    parser.add_argument("--from", dest="old", type=Path, help="the package to upgrade from")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    folder = Path(tempfile.mkdtemp(prefix="dynkv-page-"))
    print(f"After a failure, the files and journals of the hosts stay in {folder}.")
    old = args.old or with_lower_version(args.package, folder)
    with ExitStack() as stack:
        network = Network()
        stack.callback(network.close)
        for name in "operator", *NODES, "db4":
            network.add(name)
        hosts = {name: Host(name, network, folder, stack) for name in network.addresses}
        home = hosts["operator"].home
        (home / "new").mkdir()
        shutil.copy(old, home / "dynkv_old.deb")
        shutil.copy(args.package, home / "new/dynkv_new.deb")
        follow(Check(hosts, stack))
    shutil.rmtree(folder)
    print("The page was followed to its end.")


if __name__ == "__main__":
    main()
