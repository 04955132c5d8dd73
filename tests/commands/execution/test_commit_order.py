"""Commits on a key complete in order, and commands that may publish are recognized."""

from __future__ import annotations

from itertools import permutations
from types import SimpleNamespace

import pytest

from sadik.commands.core.session import CommandError
from sadik.commands.execution.commit_order import CommitOrder, check_channels, may_publish
from tests.node.cluster import Cluster, run


def test_a_commit_ends_as_soon_as_it_and_the_earlier_ones_on_its_keys_are_acknowledged():
    keys = [[b"a"], [b"b"], [b"a", b"b"], [b"b"], [b"c"]]
    needed = [{0}, {1}, {0, 1, 2}, {0, 1, 2, 3}, {4}]
    order = CommitOrder()
    for acknowledged in permutations(range(5)):
        ended = []
        commits = [order.add(used, ended.append) for used in keys]
        for count, number in enumerate(acknowledged, 1):
            commits[number].on_replicated(number)
            assert sorted(ended) == [i for i in range(5) if needed[i] <= {*acknowledged[:count]}]
        assert all(needed[number] <= {*ended[:count]} for count, number in enumerate(ended, 1))


def test_a_new_commit_waits_for_the_second_one_after_the_first_has_ended():
    order, ended = CommitOrder(), []
    first, second = (order.add([b"k"], ended.append) for _ in range(2))
    first.on_replicated(1)
    third = order.add([b"k"], ended.append)
    third.on_replicated(3)
    third.cancel()
    assert ended == [1]
    second.cancel()
    assert ended == [1, 3]


def job_of(text, inner=None):
    name = text.split()[0]
    command = SimpleNamespace(name=name, is_script=name.startswith("eval"))
    return SimpleNamespace(command=command, arguments=text.encode().split(), inner=inner)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("publish channel text", True),
        ("get publish", False),
        ("eval redis.call('PUBLISH') 0", True),
        ("eval return 0 SPUBLISH", True),
        ("eval return 0 a publisher", False),
        ("evalsha quiet 0", False),
        ("evalsha unknown 0", True),
    ],
)
def test_commands_that_may_publish(text, expected):
    server = SimpleNamespace(scripts=SimpleNamespace(source={b"quiet": b"return"}.get))
    assert may_publish(server, job_of(text)) == expected
    assert may_publish(server, job_of("exec", [SimpleNamespace(command=None), job_of(text)])) == expected


def test_channels_and_messages_have_limits():
    check_channels([bytes(65535)])
    with pytest.raises(CommandError):
        check_channels([b"short", bytes(65536)])

    async def scenario():
        async with Cluster(1, limits={"value_bytes_max": 100_000}) as cluster:
            script = b"return redis.call('PUBLISH', string.rep('c', ARGV[1]), string.rep('m', ARGV[2]))"
            for channel, message, reply in ((1, 100_000, b":0"), (1, 100_001, b"-"), (65536, 1, b"-")):
                words = b"EVAL", script, b"0", b"%d" % channel, b"%d" % message
                assert (await cluster.connect("n1").call(*words)).startswith(reply)

    run(scenario())
