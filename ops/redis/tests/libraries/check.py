"""Flask-Session, cachelib, django-ratelimit, django-redis, limits and redis-py's lock work."""

import os
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

import cachelib
import flask
import limits
import redis
from django.conf import settings
from django.core.cache import caches
from django.test import RequestFactory
from django_ratelimit.decorators import ratelimit
from flask_session import Session

url, same = os.environ["REDIS_URL"], TestCase().assertEqual
if ca := os.environ["REDIS_CA"]:
    url += f"?ssl_ca_certs={ca}"
client = redis.from_url(url)

app = flask.Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
Session(app)


@app.get("/<action>")
def page(action):
    match action:
        case "login":
            flask.session["user"] = "ada"
        case "cycle":
            app.session_interface.regenerate(flask.session)
        case "logout":
            flask.session.clear()
    return flask.session.get("user", "")


browser = app.test_client()
for action, user, keys in ("login", "ada", 1), ("cycle", "ada", 1), ("logout", "", 0):
    same([browser.get(action).text, browser.get("me").text, len(client.keys())], [user, user, keys])

cache = cachelib.RedisCache(client, key_prefix="cache:")
cache.set_many({"a": [1], "b": "é"})
same(cache.get_many("a", "b", "c"), [[1], "é", None])
same([bool(cache.add("c", 1)), bool(cache.add("c", 2))], [True, False])
same([cache.inc("n", 5), cache.dec("n"), cache.get("n")], [5, 4, 4])
same([cache.delete("a"), cache.has("a"), cache.clear(), client.keys()], [True, False, True, []])

settings.configure(
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url},
        "other": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url},
    }
)
view = ratelimit(key="ip", rate="2/d", block=False)(lambda request: request.limited)
same([view(RequestFactory().get("/")) for _ in range(3)], [False, False, True])

other = caches["other"]
other.set("n", 0)
with ThreadPoolExecutor(4) as pool:
    same(sorted(pool.map(lambda _: caches["other"].incr("n"), range(400))), list(range(1, 401)))

for locks in client, other:
    lock, rival = (locks.lock("lock", timeout=60) for _ in range(2))
    same([lock.acquire(blocking=False), rival.acquire(blocking=False)], [True, False])
    same([lock.extend(60), lock.reacquire()], [True, True])
    lock.release()
    same(rival.acquire(blocking=False), True)

storage = limits.storage.storage_from_string(url)
limit = limits.parse("2/day")
limiter = limits.strategies.FixedWindowRateLimiter(storage)
same([limiter.hit(limit) for _ in range(3)], [True, True, False])
same(limiter.get_window_stats(limit).remaining, 0)
for window in "MovingWindowRateLimiter", "SlidingWindowCounterRateLimiter":
    with TestCase().assertRaisesRegex(redis.ResponseError, "^UNSUPPORTED"):
        getattr(limits.strategies, window)(storage).hit(limit, window)
