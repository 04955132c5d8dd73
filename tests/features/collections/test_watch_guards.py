"""The expiry of guards, the short leases on watched keys during EXEC."""

from __future__ import annotations

from sadik.features.collections.watch_guards import Guards
from tests.node.cluster import Cluster, run


def test_a_guard_that_is_taken_again_expires_at_its_new_time():
    now = [0]
    guards = Guards(lambda: now[0], 1, run=0)
    for key in (b"kept", b"again", b"released"):
        guards.take(key, guards.new_id())
    first = guards.all()
    guards.release(b"again")
    guards.release(b"released")
    now[0] = 500_000
    guards.take(b"again", guards.new_id())
    assert len(first & guards.all()) == 1
    for now_ns, left in ((999_999, [b"kept", b"again"]), (1_000_000, [b"again"]), (1_500_000, [])):
        guards.expire(now_ns)
        assert [key for key in (b"kept", b"again", b"released") if guards.id_of(key)] == left


def test_the_holder_of_an_expired_guard_does_not_release_the_next_one():
    async def scenario() -> None:
        async with Cluster(3) as cluster:

            async def guard(*words: bytes) -> int:
                return int((await cluster.connect("n1").call(b"SADIK.GUARD", b"k", *words))[1:])

            expired = await guard(b"TAKE")
            for name in cluster.names:
                cluster.node(name).collections.guards.expire(1 << 63)
            current = await guard(b"TAKE")
            await guard(b"RETURN", b"%d" % expired)
            assert await guard(b"TAKE") == 0
            await guard(b"RETURN", b"%d" % current)
            assert await guard(b"TAKE")
            # An older release sends no id.
            await guard(b"RETURN")
            assert await guard(b"TAKE")

    run(scenario())
