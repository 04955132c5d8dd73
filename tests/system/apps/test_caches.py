"""Caches of web frameworks and libraries, used as their manuals say."""

from __future__ import annotations

import asyncio
import threading

import pytest

from tests.system.apps.conftest import HOST, needs_package

# Ignore the warnings of third-party packages.
pytestmark = pytest.mark.filterwarnings("ignore")


@needs_package("django")
def test_django_cache(configured_django: None, url: str) -> None:
    """Django's own Redis backend works: versions, counters, multi-key operations and TTLs."""
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(url, {"KEY_PREFIX": "site", "TIMEOUT": 300})
    cache.set("page", {"title": "žluťoučký", "tags": [1, 2]})
    assert cache.get("page") == {"title": "žluťoučký", "tags": [1, 2]}
    assert cache.add("page", "another") is False
    assert cache.add("new", 1) is True
    assert cache.incr("new") == 2
    assert cache.incr("new", 40) == 42
    assert cache.decr("new", 2) == 40
    assert cache.get("new") == 40
    with pytest.raises(ValueError, match="not found"):
        cache.incr("nothing")
    assert cache.get_or_set("computed", lambda: "once", 100) == "once"
    assert cache.get_or_set("computed", lambda: "twice", 100) == "once"
    assert cache.set_many({"a": 1, "b": "two", "c": None}, timeout=60) == []
    assert cache.get_many(["a", "b", "c", "d"]) == {"a": 1, "b": "two", "c": None}
    cache.delete_many(["a", "b"])
    assert cache.get("a") is None
    assert cache.has_key("c")
    assert cache.touch("c", 10)
    assert not cache.touch("d", 10)
    assert cache.touch("page", None)
    assert cache.incr_version("page") == 2
    assert cache.get("page", version=2) == {"title": "žluťoučký", "tags": [1, 2]}
    assert cache.get("page") is None
    cache.set("gone", 1, timeout=0)
    assert cache.get("gone") is None
    cache.clear()
    assert cache.get("new") is None


@needs_package("django_redis")
def test_django_redis(configured_django: None, url: str) -> None:
    """The extensions of django-redis work: patterns, TTLs, locks and collections."""
    from django_redis.cache import RedisCache

    cache = RedisCache(url, {"OPTIONS": {"CLIENT_CLASS": "django_redis.client.DefaultClient"}})
    cache.set("number", 5)
    assert cache.incr("number", 3) == 8
    assert cache.decr("number") == 7
    assert cache.set("once", "first", nx=True) is True
    assert cache.set("once", "second", nx=True) is False
    cache.set("timed", {"of": "a day"}, timeout=100)
    assert 90 < cache.ttl("timed") <= 100
    assert cache.persist("timed")
    assert cache.ttl("timed") is None
    assert cache.expire("timed", 50)
    assert 40_000 < cache.pttl("timed") <= 50_000
    cache.set_many({f"user:{number}": {"number": number} for number in range(30)})
    assert sorted(cache.keys("user:1*")) == sorted(
        ["user:1", *(f"user:{number}" for number in range(10, 20))]
    )
    assert len(set(cache.iter_keys("user:*"))) == 30
    assert cache.get_many(["user:3", "user:4"]) == {"user:3": {"number": 3}, "user:4": {"number": 4}}
    assert cache.delete_pattern("user:*") == 30
    assert cache.get("user:3") is None
    with cache.lock("work", timeout=10, blocking_timeout=0):
        assert not cache.lock("work", timeout=10).acquire(blocking=False)
    assert cache.lock("work", timeout=10).acquire(blocking=False)

    assert cache.sadd("colours", "red", "green", "blue") == 3
    assert cache.smembers("colours") == {"red", "green", "blue"}
    assert cache.srem("colours", "red") == 1
    assert not cache.sismember("colours", "red")
    assert cache.scard("colours") == 2
    assert cache.hset("card", "name", "Sadik") == 1
    assert cache.hkeys("card") == ["name"]
    assert cache.hexists("card", "name")
    assert cache.hlen("card") == 1
    assert cache.hdel("card", "name") == 1
    assert cache.zadd("scores", {"ada": 3, "bob": 1, "eve": 2}) == 3
    assert cache.zrange("scores", 0, -1) == ["bob", "eve", "ada"]
    assert cache.zincrby("scores", 5, "bob") == 6
    assert cache.zrevrange("scores", 0, 0) == ["bob"]
    assert cache.zrank("scores", "ada") == 1


@needs_package("aiocache")
def test_aiocache(port: int) -> None:
    """Namespaces, TTLs, counters, and its two locks, which use Lua scripts."""
    from aiocache import RedisCache, cached
    from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock
    from aiocache.serializers import PickleSerializer

    async def scenario() -> None:
        async with RedisCache(endpoint=HOST, port=port, namespace="app") as cache:
            assert await cache.set("key", {"a": [1, 2]}, ttl=20)
            assert await cache.get("key") == {"a": [1, 2]}
            assert await cache.add("new", 1, ttl=0.5)
            with pytest.raises(ValueError, match="already exists"):
                await cache.add("key", 1)
            assert await cache.increment("visits", 5) == 5
            assert await cache.increment("visits", -2) == 3
            with pytest.raises(TypeError, match="not an integer"):
                await cache.increment("key")
            assert await cache.multi_set([("a", 1), ("b", 2)], ttl=30)
            assert await cache.multi_get(["a", "b", "c"]) == [1, 2, None]
            assert await cache.exists("a")
            assert await cache.expire("a", 60)
            assert await cache.delete("a") == 1
            assert await cache.clear(namespace="app")
            assert not await cache.exists("b")

            async with RedLock(cache, "slow", lease=60):
                token = await cache.raw("get", "app:slow-lock")
                assert token
                # A contender gives up after its own lease. It neither takes nor releases the lock.
                async with RedLock(cache, "slow", lease=0.01):
                    assert await cache.raw("get", "app:slow-lock") == token
                assert await cache.raw("get", "app:slow-lock") == token
            assert await cache.get("slow-lock") is None
            await cache.set("stock", 10)
            async with OptimisticLock(cache, "stock") as lock:
                await lock.cas(9)
            assert await cache.get("stock") == 9
            async with OptimisticLock(cache, "stock") as lock:
                await cache.set("stock", 5)
                with pytest.raises(OptimisticLockError):
                    await lock.cas(8)
            assert await cache.get("stock") == 5

        calls = []

        @cached(ttl=10, cache=RedisCache, endpoint=HOST, port=port, serializer=PickleSerializer())
        async def square(number: int) -> int:
            calls.append(number)
            return number * number

        assert [await square(4), await square(4), await square(5)] == [16, 16, 25]
        assert calls == [4, 5]
        await square.cache.close()

    asyncio.run(scenario())


@needs_package("cachelib")
def test_cachelib(port: int) -> None:
    """The cache library used by Flask-Caching and others."""
    from cachelib import RedisCache

    cache = RedisCache(HOST, port, key_prefix="shop:", default_timeout=60)
    assert cache.set("cart", ["apple", "pear"])
    assert cache.get("cart") == ["apple", "pear"]
    assert cache.add("cart", []) is False
    assert cache.add("other", {"x": 1}, timeout=5)
    assert cache.set_many({"a": 1, "b": 2}) == ["a", "b"]
    assert cache.get_many("a", "b", "c") == [1, 2, None]
    assert cache.get_dict("a", "c") == {"a": 1, "c": None}
    assert cache.inc("hits") == 1
    assert cache.inc("hits", 10) == 11
    assert cache.dec("hits") == 10
    assert cache.get("hits") == 10
    assert cache.has("a")
    assert cache.delete_many("a", "b") == ["a", "b"]
    assert cache.delete("other")
    assert not cache.delete("other")
    assert cache.clear()
    assert cache.get("cart") is None


@needs_package("dogpile")
def test_dogpile_cache(port: int) -> None:
    """Eight threads miss at once. One computes the value, and the others wait for its lock."""
    from dogpile.cache import make_region
    from dogpile.cache.api import NO_VALUE

    region = make_region().configure(
        "dogpile.cache.redis",
        expiration_time=3600,
        arguments={
            "host": HOST,
            "port": port,
            "redis_expiration_time": 7200,
            "distributed_lock": True,
            "thread_local_lock": False,
            "lock_timeout": 10,
            "lock_sleep": 0.01,
        },
    )
    region.set("plain", {"value": 1})
    assert region.get("plain") == {"value": 1}
    region.set_multi({"a": 1, "b": 2})
    assert region.get_multi(["a", "b", "c"]) == [1, 2, NO_VALUE]
    region.delete_multi(["a"])
    assert region.get("a") is NO_VALUE

    computed: list[int] = []
    start = threading.Barrier(8)

    @region.cache_on_arguments()
    def report(year: int) -> str:
        computed.append(year)
        return f"report of {year}"

    def ask() -> None:
        start.wait()
        assert report(2025) == "report of 2025"

    threads = [threading.Thread(target=ask) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert computed == [2025]
    report.invalidate(2025)
    assert report(2025) == "report of 2025"
    assert computed == [2025, 2025]


@needs_package("fastapi_cache")
@needs_package("httpx")
def test_fastapi_cache(url: str) -> None:
    """A cached route reports hits in its headers; a namespace is cleared by a script."""
    import httpx
    import redis.asyncio
    from fastapi import FastAPI
    from fastapi_cache import FastAPICache
    from fastapi_cache.backends.redis import RedisBackend
    from fastapi_cache.decorator import cache

    app = FastAPI()
    calls = []

    @app.get("/prices/{article}")
    @cache(expire=60, namespace="prices")
    async def price(article: str) -> dict[str, str]:
        calls.append(article)
        return {"article": article}

    async def scenario() -> None:
        client = redis.asyncio.from_url(url)
        FastAPICache.init(RedisBackend(client), prefix="shop")
        transport = httpx.ASGITransport(app=app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            first, second = await http.get("/prices/tea"), await http.get("/prices/tea")
            assert first.json() == second.json() == {"article": "tea"}
            assert [first.headers["x-fastapi-cache"], second.headers["x-fastapi-cache"]] == ["MISS", "HIT"]
            assert second.headers["cache-control"].startswith("max-age=")
            await FastAPICache.clear(namespace="prices")
            assert (await http.get("/prices/tea")).headers["x-fastapi-cache"] == "MISS"
        assert calls == ["tea", "tea"]
        FastAPICache.reset()
        await client.aclose()

    asyncio.run(scenario())
