#!/usr/bin/env python3
"""Follows "Compose" of docs/containers.md with a built image, on the engine that `docker` uses."""

import argparse
import os
import pty
import re
import select
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from network import ROOT, WAIT_S, expect, run, wait, writing

# The volumes of a real project `dynkv` on the same engine stay untouched.
PROJECT = f"dynkv-check-{os.getpid()}"
NODES = ["n1", "n2", "n3"]
PORTS = [7481, 7482, 7483]
REDIS_PORTS = [6381, 6382, 6383]


def block(heading: str) -> str:
    """The first block of commands below a heading of the page."""
    section = (ROOT / "docs/containers.md").read_text().split(f"# {heading}\n")[1]
    return str(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0])


def shell(commands: str) -> str:
    return run("timeout", str(WAIT_S), "bash", "-ec", commands).strip()


def compose(words: str) -> str:
    return shell(f"docker compose {words}")


def dyn(words: str) -> str:
    return compose(f"run --rm -T dyn {words}")


def container_ids() -> list[str]:
    return [compose(f"ps --all --quiet {node}") for node in NODES]


def curl(url: str) -> str:
    authorization = f"Authorization: Bearer {Path('token').read_text()}"
    return run("curl", "-fsS", "-m5", "--cacert", "ca.pem", "-H", authorization, url)


def expect_data(what: str, host: str = "localhost") -> None:
    """Reads all replicas through each node, with the first token and the first CA."""
    urls = [f"https://{host}:{port}" for port in PORTS]
    wait("ready nodes", lambda: [curl(f"{url}/readyz") for url in urls])
    values = [curl(f"{url}/v1/kv/carts/alice?r=3") for url in urls]
    expect(what, values, ["milk"] * 3)


def start() -> None:
    expect("the value is read", shell(block("Compose")).endswith("milk"), True)
    expect("init logs no steps for hosts", "systemctl" in compose("logs init"), False)
    for node in NODES:
        compose(f"cp {node}:/etc/dynkv {node}")
        seen = sorted(path.name for path in Path(node).rglob("*") if path.is_file())
        wanted = ["ca.pem", f"{node}.key", f"{node}.pem", "node.toml"]
        expect(f"{node} sees only its own files", seen, wanted)


def connect() -> None:
    printed = shell(block("Connect") + 'printf %s "$token" > token')
    expect("curl reads the value", printed.endswith("milk"), True)
    expect_data("HTTPS at localhost")
    expect_data("HTTPS at 127.0.0.1", "127.0.0.1")
    ignored = run("git", "check-ignore", "ops/compose/ca.pem", cwd=ROOT)
    expect("git ignores the copy", ignored.strip(), "ops/compose/ca.pem")


def add_redis() -> None:
    before = container_ids()
    os.environ["COMPOSE_FILE"] = "compose.yaml:redis.yaml"
    with writing(lambda key: dyn(f"put b/{key} v"), []):
        shell(block("Change the image or the settings"))
    expect("the loop has replaced each node", set(before) & set(container_ids()), set())
    expect_data("the loop keeps the data")
    cli = ["redis-cli", "--tls", "--cacert", "ca.pem", "-a", Path("token").read_text()]
    counts = [run(*cli, "-p", str(port), "incr", "n").strip() for port in REDIS_PORTS]
    expect("each node answers Redis clients", counts, ["1", "2", "3"])


def read_until(terminal: int, text: bytes) -> None:
    give_up = time.monotonic() + WAIT_S
    shown = b""
    while text not in shown:
        if time.monotonic() > give_up:
            raise TimeoutError(f"waited {WAIT_S} s in vain for {text!r}: {shown!r}")
        if select.select([terminal], [], [], 1)[0]:
            shown += os.read(terminal, 4096)


def interrupt_the_loop() -> None:
    """Types Ctrl-C into the terminal of the loop, while the loop waits."""
    terminal, device = pty.openpty()
    commands = block("Change the image or the settings") + "echo the loop has ended"
    command = ["setsid", "--ctty", "bash", "-c", commands]
    loop = subprocess.Popen(command, stdin=device, stdout=device, stderr=device)
    try:
        read_until(terminal, b"waiting")
        os.write(terminal, b"\x03")
        read_until(terminal, b"the loop has ended")
        print("ok: Ctrl-C ends the loop", flush=True)
    finally:
        loop.kill()
        loop.wait()
        os.close(terminal)
        os.close(device)


def signal_a_command(signal: str, code: int) -> None:
    """Sends a signal to a waiting command under a plain `docker run`."""
    container = run(
        *("docker", "run", "--detach", f"--network={PROJECT}_default"),
        *(f"--volume={PROJECT}_files:/etc/dynkv:ro", "--env=DYN_CLUSTER=/etc/dynkv/ops.toml"),
        *(os.environ["DYNKV_IMAGE"], "node", "removable", "n1", "--wait"),
    ).strip()
    try:
        wait("the command", lambda: "waiting" in shell(f"docker logs {container} 2>&1"))
        run("docker", "kill", f"--signal={signal}", container)
        expect(f"{signal} ends a command", shell(f"docker wait {container}"), str(code))
    finally:
        run("docker", "rm", "--force", container)


def interrupt() -> None:
    compose("stop n3")
    expect("n3 stops gracefully", compose("ps --all --format '{{.ExitCode}}' n3"), "0")
    interrupt_the_loop()
    signal_a_command("SIGINT", 130)
    signal_a_command("SIGTERM", 143)
    compose("start n3")
    expect_data("n3 is back")


def remove_volumes() -> None:
    compose("down")
    compose("up -d")
    expect_data("down keeps the data")

    shell(block("Volumes"))
    expect_data("n2 has new volumes")

    # Without containers, Compose removes every volume that it counts as one of n2.
    dyn("node removable n2 --wait")
    compose("down")
    compose("down --volumes n2")
    compose("up -d")
    expect_data("n2 has new volumes after a down")

    # A project of the Compose file of 0.1.7 lacks these volumes, too.
    compose("down")
    run("docker", "volume", "rm", *(f"{PROJECT}_{node}-files" for node in NODES))
    compose("run --rm init")
    compose("up -d")
    expect_data("init issues the files of the nodes again")
    wait("a cluster without problems", lambda: dyn("diag"))


def lose_the_ca() -> None:
    compose("down")
    run("docker", "volume", "rm", f"{PROJECT}_files")
    expect("up fails without the CA", compose("up -d || echo failed").endswith("failed"), True)
    expect("init makes no second CA", "no certificate authority" in compose("logs init"), True)
    compose("up -d n1 n2 n3")
    expect_data("the nodes serve without the CA")

    shell(block("If the CA is lost"))
    wait("the cluster", lambda: dyn("get carts/alice") == "milk")
    connect()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("image", type=Path)
    loaded = run("docker", "load", "-i", parser.parse_args().image)
    os.environ["DYNKV_IMAGE"] = re.findall(r"dynkv:[\w.-]+", loaded)[0]
    os.environ["COMPOSE_PROJECT_NAME"] = PROJECT
    os.environ["no_proxy"] = "localhost,127.0.0.1"
    os.environ.pop("COMPOSE_FILE", None)
    with tempfile.TemporaryDirectory(prefix="dynkv-compose-") as folder:
        for name in "compose.yaml", "redis.yaml":
            shutil.copy(ROOT / "ops/compose" / name, folder)
        os.chdir(folder)
        try:
            for step in start, connect, add_redis, interrupt, remove_volumes, lose_the_ca:
                print(f"\n## {step.__name__.replace('_', ' ')}", flush=True)
                step()
        except Exception:
            print(compose("logs --tail 20"))
            raise
        finally:
            compose("--profile tools down --volumes --remove-orphans")


if __name__ == "__main__":
    main()
