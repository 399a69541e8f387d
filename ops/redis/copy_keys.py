#!/usr/bin/env python3
"""Copies the strings and hashes of a running Redis, with their lifetimes, to dynkv's Redis port.

    FROM_URL=redis://old:6379/0 TO_URL='rediss://BUCKET:TOKEN@HOST:6379?ssl_ca_certs=ca.pem' \\
        ops/redis/copy_keys.py

It needs redis-py. The source is only read, and the target must be empty.
The exit code is 1 if a key was left out, and 2 if the copy could not go on.
"""

import os
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import redis
from redis.backoff import ConstantBackoff
from redis.exceptions import NoPermissionError, TryAgainError
from redis.retry import Retry

KEYS_AT_ONCE = 16
NAMED_MAX = 20
COPIED, GONE = "copied", "expired or deleted meanwhile"


def copy(source: Any, target: Any, key: bytes) -> str:
    """Returns COPIED, GONE, or why the key was left out."""
    # One transaction, so that the value and its lifetime belong together. The read of the other
    # type fails.
    read = source.pipeline().type(key).pttl(key).get(key).hgetall(key)
    kind, ms, value, fields = read.execute(raise_on_error=False)
    if kind == b"none" or ms == 0:
        return GONE
    try:
        if kind == b"string":
            target.set(key, value, px=ms if ms > 0 else None)
        elif kind == b"hash":
            write = target.pipeline().hset(key, mapping=fields)
            (write.pexpire(key, ms) if ms > 0 else write).execute()
        else:
            return f"dynkv has no type {kind.decode()}"
    except (NoPermissionError, TryAgainError):
        raise
    except redis.ResponseError as error:
        # redis-py puts the command, with its values, before the words of the server.
        return str(error).rpartition("caused error: ")[2]
    return COPIED


def connect(variable: str) -> Any:
    retry = Retry(ConstantBackoff(0.2), 10)
    return redis.Redis.from_url(os.environ[variable], retry=retry, retry_on_error=[TryAgainError])


def main() -> int:
    if sys.argv[1:] or not {"FROM_URL", "TO_URL"} <= os.environ.keys():
        print(__doc__, file=sys.stderr)
        return 2
    source, target = connect("FROM_URL"), connect("TO_URL")
    if "dynkv_version" in source.info() or "dynkv_version" not in target.info():
        raise ValueError("FROM_URL must name a Redis, and TO_URL the port of dynkv")
    if source.info().get("cluster_enabled"):
        raise ValueError(
            "FROM_URL names a node of a Redis Cluster, which has only a part of the keys:"
            " this script copies only from a Redis without cluster mode"
        )
    # Keys of an earlier copy may be sessions that have ended since, or those of another database.
    if next(target.scan_iter(), None) is not None:
        raise ValueError("the target has keys: name another database, or empty it with FLUSHDB")
    counts: Counter[str] = Counter()
    cursor = 0
    with ThreadPoolExecutor(KEYS_AT_ONCE) as threads:
        while True:
            cursor, keys = source.scan(cursor, count=1000)
            results = threads.map(partial(copy, source, target), keys)
            for key, result in zip(keys, results, strict=True):
                is_left_out = result not in (COPIED, GONE)
                counts["left out" if is_left_out else result] += 1
                if is_left_out and counts["left out"] <= NAMED_MAX:
                    print(f"left out {key[:200]!r}: {result}", file=sys.stderr)
            if cursor == 0:
                break
    print(", ".join(f"{count} {what}" for what, count in sorted(counts.items())) or "no keys")
    return 1 if counts["left out"] else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (redis.RedisError, TypeError, ValueError) as failure:
        print(f"the copy is incomplete: {failure}", file=sys.stderr)
        sys.exit(2)
