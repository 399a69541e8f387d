"""django-redis loses no increment while the network is cut and healed: it counts, or it raises."""

import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from django.conf import settings
from django.core.cache import caches

SIDES = ["REDIS_URL", "WEST_URL"]
settings.configure(
    CACHES={
        name: {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": os.environ[name]}
        for name in SIDES
    }
)
numbers, errors = [], []
stop = threading.Event()


def count(side):
    while not stop.is_set():
        try:
            numbers.append(caches[side].incr("n"))
        except redis.ConnectionError as error:
            errors.append(error)


def play(action, answers):
    """Changes the network, and waits until each client could have added to these answers."""
    command = [os.environ["DYN"], "dev", *action.split(), "--dir", os.environ["DEV"]]
    subprocess.run(command, check=True, capture_output=True)
    wanted = len(answers) + 4
    deadline = time.monotonic() + 60
    while len(answers) < wanted:
        assert time.monotonic() < deadline, f"too few answers after {action}"
        time.sleep(0.05)


caches[SIDES[0]].set("n", 0, None)
with ThreadPoolExecutor(4) as pool:
    counters = [pool.submit(count, side) for side in SIDES * 2]
    try:
        for _ in range(3):
            play("heal", numbers)
            play("cut east west", errors)
        play("heal", numbers)
    finally:
        stop.set()
for counter in counters:
    counter.result()
last = caches[SIDES[0]].incr("n", 0)
print(f"{len(numbers)} numbers and {len(errors)} exceptions; the sum is {last}")
assert len(set(numbers)) == len(numbers), sorted(numbers)
assert len(numbers) <= last <= len(numbers) + len(errors)
