"""The expiry of guards."""

from __future__ import annotations

from sadik.features.collections.watch_guards import Guards


def test_a_guard_that_is_taken_again_expires_at_its_new_time():
    now = [0]
    guards = Guards(lambda: now[0], 1)
    for key in (b"kept", b"again", b"released"):
        guards.take(key)
    first = guards.all()
    guards.release(b"again")
    guards.release(b"released")
    now[0] = 500_000
    guards.take(b"again")
    assert len(first & guards.all()) == 1
    for now_ns, left in ((999_999, [b"kept", b"again"]), (1_000_000, [b"again"]), (1_500_000, [])):
        guards.expire(now_ns)
        assert [key for key in (b"kept", b"again", b"released") if key in guards] == left
