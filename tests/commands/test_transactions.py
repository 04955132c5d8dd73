"""MULTI and EXEC: in order, each command for itself, or none where queueing failed."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import NIL, array, bulk, command
from tests.commands.messages import served
from tests.node.cluster import cluster, run


def test_errors_inside_a_batch_do_not_stop_it(sadik: Harness) -> None:
    """EXEC answers each command on its own, as in Redis."""
    sadik("MULTI")
    for words in (("SET", "k", "v"), ("EXPIRE", "k", "x"), ("SET", "j", "w", "PX", 0), ("MGET", "k", "j")):
        assert sadik(*words) == b"+QUEUED\r\n"
    first, second, third, fourth = decode(sadik("EXEC"))
    assert (first, fourth) == (b"OK", [b"v", None])
    assert str(second) == "ERR value is not an integer or out of range"
    assert str(third) == "ERR invalid expire time in 'set' command"


@pytest.mark.parametrize(
    "command", [("NOSUCH",), ("GET",), ("MSETNX", "k"), ("XGROUP", "k"), ("CLIENT", "NOSUCH")]
)
def test_what_is_refused_while_queueing_aborts_the_batch(sadik: Harness, command: tuple[str, ...]) -> None:
    """Half of a batch is not what its client meant; the connection goes on after it."""
    sadik("MULTI")
    sadik("SET", "k", "v")
    assert sadik(*command).startswith(b"-ERR ")
    assert sadik("EXEC") == b"-EXECABORT Transaction discarded because of previous errors.\r\n"
    assert sadik("GET", "k") == NIL


@pytest.mark.parametrize("asked", ["n1", "n2"])
@pytest.mark.parametrize("watches", [False, True])
def test_a_transaction_that_is_too_large_for_one_commit_runs_in_order(asked: str, watches: bool) -> None:
    """Its values would overflow the queues to the replicas. The command behind it still sees all of it."""

    async def story() -> None:
        async with cluster(3, peers={"peer_queue_bytes_max": 16 << 20}) as one:
            client, keys = (await served(one))[asked], one.keys_of(["n1"], 20)
            one.node("n1").vnodes.read_bytes_max = 2 << 20
            await (client.call(b"WATCH", keys[0]) if watches else client.call(b"PING"))
            writes = b"".join(command(b"SETRANGE", key, b"999999", b"x") for key in keys)
            client.send(
                command(b"MULTI") + writes + command(b"EXEC") + command(b"GETRANGE", keys[-1], b"-1", b"-1")
            )
            assert (await client.wait(24))[-2:] == [array([b":1000000\r\n"] * 20), bulk(b"x")]

    run(story())


def test_a_command_in_a_transaction_keeps_its_own_quorum() -> None:
    async def story() -> None:
        async with cluster(3) as one:
            client, (key,) = (await served(one))["n1"], one.keys_of(["n1"])
            await one.isolate("n3")
            writes = command(b"SET", key, b"v") + command(b"SADIK.PUT", key, b"", b"v", b"W", b"3")
            client.send(command(b"MULTI") + writes + command(b"EXEC"))
            assert (await client.wait(4))[-1].startswith(b"*2\r\n+OK\r\n-UNAVAILABLE")

    run(story())
