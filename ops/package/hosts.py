"""Debian systems with systemd, each in a network namespace and on a copy of one root."""

import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from network import TARGET, WAIT_S, Network, children, run, wait

PACKAGES = "systemd-sysv,dbus,sudo,openssh-server,curl,python3,prometheus,man-db"
USER = "alice"


def debian() -> Path:
    """The root that all hosts begin with. It is downloaded once."""
    root, partial = TARGET / "debian", TARGET / "debian.partial"
    if not root.exists():
        shutil.rmtree(partial, ignore_errors=True)
        TARGET.mkdir(exist_ok=True)
        run("mmdebstrap", "--variant=apt", f"--include={PACKAGES}", "bookworm", partial)
        partial.rename(root)
    return root


class Host:
    """A running system. Closing `stack` shuts it down."""

    def __init__(self, name: str, network: Network, folder: Path, stack: ExitStack) -> None:
        self.root, changes, work = (folder / name / part for part in ("root", "changes", "work"))
        for path in self.root, changes, work:
            path.mkdir(parents=True)
        layers = f"lowerdir={debian()},upperdir={changes},workdir={work}"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        stack.callback(run, "umount", self.root)
        self.home = self.root / "home" / USER
        self.prepare(name, network, folder / "ssh.key")

        # Each systemd needs control groups of its own.
        groups = [Path(tree) / network.namespace(name) for tree in systemd_trees()]
        for group in groups:
            group.mkdir()
            stack.callback(run, "find", group, "-depth", "-type", "d", "-delete")
        enter = "".join(f"echo $$ > {group}/cgroup.procs; " for group in groups)
        command = ["sh", "-ec", enter + 'exec "$@"', "sh", "systemd-nspawn", "--boot", "--quiet"]
        command += ["--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off"]
        command += ["--console=pipe", f"--directory={self.root}", f"--hostname={name}"]
        command += [f"--machine={network.namespace(name)}"]
        command += [f"--network-namespace-path=/run/netns/{network.namespace(name)}"]
        with (folder / f"{name}.log").open("w") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        stack.callback(self.stop)
        wait(f"{name} boots", lambda: self.run("systemctl is-active ssh multi-user.target"))

    def prepare(self, name: str, network: Network, key: Path) -> None:
        """Adds what the page takes for granted: names, and a user with ssh and sudo."""
        if not key.exists():
            run("chroot", self.root, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "/key")
            shutil.move(self.root / "key", key)
            shutil.move(self.root / "key.pub", key.with_suffix(".pub"))
        run("chroot", self.root, "useradd", "--create-home", "--shell", "/bin/bash", USER)
        names = [f"{ip} {host}.example.com {host}" for host, ip in network.addresses.items()]
        for path, text in {
            "etc/hostname": name,
            "etc/hosts": "\n".join(["127.0.0.1 localhost", *names]),
            "etc/resolv.conf": "",
            "etc/sudoers.d/user": f"{USER} ALL=(ALL) NOPASSWD: ALL",
            f"home/{USER}/.ssh/config": "StrictHostKeyChecking accept-new\nLogLevel error",
            f"home/{USER}/.ssh/id_ed25519": key.read_text(),
            f"home/{USER}/.ssh/authorized_keys": key.with_suffix(".pub").read_text(),
        }.items():
            (self.root / path).parent.mkdir(exist_ok=True)
            (self.root / path).write_text(text + "\n")
        run("chroot", self.root, "chown", "-R", f"{USER}:", f"/home/{USER}")
        run("chmod", "-R", "go=", self.home / ".ssh")
        if name.startswith("db"):
            (self.root / "etc/systemd/system/multi-user.target.wants/prometheus.service").unlink()

    def shell(self) -> list[str]:
        """The command for a shell of the user, which ends at the first failure."""
        for pid in children(self.process.pid):
            # Until then the child has not yet changed its root.
            if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                enter = ["nsenter", "--all", "--root", "--wd", f"--target={pid}"]
                user = ["env", "-i", "/usr/sbin/runuser", "--login", USER]
                return [*enter, *user, "--", "-e", "-o", "pipefail"]
        raise RuntimeError("systemd does not run")

    def run(self, script: str) -> str:
        return run(*self.shell(), "-c", script).strip()

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(WAIT_S)


def systemd_trees() -> list[str]:
    """The hierarchies of control groups that systemd keeps its units in."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    return [path for _, path, kind, how, *_ in mounts if kind == "cgroup2" or "name=systemd" in how]
