"""Strings: SET replaces values that it has not read, and the size limit applies to every write."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import Harness, decode, values_of
from tests.api.resp_node import OK
from tests.commands.messages import corrupt_record
from tests.node.cluster import Cluster, run


def test_set_replaces_every_sibling(sadik: Harness) -> None:
    """RESP clients without contexts see one value, so their SET covers what the node holds."""
    for payload in ("one", "two", "three"):
        sadik("SADIK.PUT", "k", "", payload)
    assert len(decode(sadik("SADIK.GET", "k"))[1]) == 3
    assert sadik("SET", "k", "four") == OK
    assert [value.payload for value in values_of(sadik, b"k")] == [b"four"]


def test_an_unreadable_record_is_an_error_until_it_is_overwritten() -> None:
    """Replying "not found" would be wrong. A blind SET loses nothing that could still be read."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", b"k", b"old") == OK
            corrupt_record(cluster, "n1", cluster.digest(b"k"))
            for line in (b"GET k", b"DEL k", b"SETNX k v", b"TTL k", b"MGET j k"):
                assert (await client.call(*line.split())).startswith(b"-CORRUPT "), line
            assert await client.call(b"SET", b"k", b"v") == OK

    run(scenario())


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "k", "x" * 9),
        ("SETNX", "n", "x" * 9),
        ("SETEX", "k", 10, "x" * 9),
        ("GETSET", "k", "x" * 9),
        ("MSET", "j", "v", "k", "x" * 9),
        ("APPEND", "k", "xxxx"),
        ("SETRANGE", "k", 8, "x"),
        ("SADIK.PUT", "k", "", "x" * 9),
    ],
)
def test_values_over_the_limit_are_refused_before_any_effect(command: tuple[str | int, ...]) -> None:
    """This includes commands that only extend a value. MSET is refused as a whole."""
    with Harness(value_bytes_max=8) as sadik:
        sadik("SET", "k", "12345")
        before = sadik.stored()
        assert sadik(*command).startswith(b"-LIMIT a value of ")
        assert sadik.stored() == before
