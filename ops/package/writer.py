"""The clients of follow_page.py. They write until stdin ends, and then read all keys."""

import itertools
import json
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dynkv

store = dynkv.connect(
    *(f"https://db{number}.example.com:7480" for number in (1, 2, 3)),
    token=Path("writer.token").read_text().strip(),
    tls=ssl.create_default_context(cafile="shop/ca/ca.pem"),
)
bucket = store.bucket("written", codec=dynkv.TEXT)
stop = threading.Event()


def put_with_dyn(key: str) -> None:
    command = ["dyn", "put", "--cluster", "writer.toml", f"written/{key}", key]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError(done.stderr)


def write(client: str, put: Callable[[str], object]) -> dict[str, object]:
    keys, failed, slowest = [], [], 0.0
    for number in itertools.takewhile(lambda _: not stop.wait(0.05), itertools.count()):
        key, begun = f"{client}-{number}", time.monotonic()
        try:
            put(key)
            keys.append(key)
        except (OSError, dynkv.Error) as error:
            failed.append(f"{time.strftime('%T')} {key}: {error}")
        slowest = max(slowest, time.monotonic() - begun)
    lost = [key for key in keys if bucket.get(key) != key]
    return {"puts": len(keys), "failed": failed, "lost": lost, "slowest_s": round(slowest, 2)}


with ThreadPoolExecutor() as pool:
    clients = {
        "https": pool.submit(write, "https", lambda key: bucket.put(key, key)),
        "quic": pool.submit(write, "quic", put_with_dyn),
    }
    sys.stdin.read()
    stop.set()
    print(json.dumps({name: client.result() for name, client in clients.items()}))
