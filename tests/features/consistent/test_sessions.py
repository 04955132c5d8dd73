"""A replica session that cannot continue ends with a reason."""

from __future__ import annotations

import pytest

from sadik.features.consistent.messages import End, Poll, PollReply, Round
from tests.features.consistent.harness import bucket_at, is_at_rest, strong_cluster
from tests.node.cluster import BUCKET, run


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (b"\xc1", "MessagePack"),
        (Poll(b"plain", [0]), "is not currently serving"),
        (Poll(BUCKET, [16]), "numbers from 0 to 15"),
        (Poll(BUCKET, []), "invalid partition list"),
        (Round(5, []), "the session has ended"),
    ],
)
def test_an_invalid_message_is_refused_without_side_effects(message, reason):
    async def scenario():
        async with strong_cluster(3) as cluster:
            replies = []
            bucket_at(cluster, "n1").sessions.begin("n2", replies.append).send(message)
            await cluster.wait_until(lambda: bool(replies))
            assert isinstance(replies[0], End)
            assert reason in replies[0].reason
            assert is_at_rest(cluster)

    run(scenario())


def test_a_broken_link_ends_the_open_sessions():
    async def scenario():
        async with strong_cluster(3) as cluster:
            replies, sessions = [], bucket_at(cluster, "n1").sessions
            sessions.begin("n2", replies.append).send(Poll(BUCKET, [0]))
            await cluster.wait_until(lambda: bool(replies))
            await cluster.isolate("n1", "n2")
            assert [type(message) for message in replies] == [PollReply, End]
            assert not [node for node, _ in sessions.open if node == "n2"]

    run(scenario())
