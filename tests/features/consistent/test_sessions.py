"""A talk ends with a reason whenever it cannot go on."""

from __future__ import annotations

import pytest

from sadik.features.consistent.messages import End, Poll, PollReply, Round
from tests.features.consistent.stories import bucket_at, exact_cluster, is_at_rest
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
def test_a_message_that_makes_no_sense_is_refused_and_disturbs_nobody(message, reason):
    async def scenario():
        async with exact_cluster(3) as cluster:
            heard = []
            bucket_at(cluster, "n1").sessions.begin("n2", heard.append).send(message)
            await cluster.wait_until(lambda: bool(heard))
            assert isinstance(heard[0], End)
            assert reason in heard[0].reason
            assert is_at_rest(cluster)

    run(scenario())


def test_a_broken_link_ends_the_open_talks():
    async def scenario():
        async with exact_cluster(3) as cluster:
            heard, talks = [], bucket_at(cluster, "n1").sessions
            talks.begin("n2", heard.append).send(Poll(BUCKET, [0]))
            await cluster.wait_until(lambda: bool(heard))
            await cluster.isolate("n1", "n2")
            assert [type(message) for message in heard] == [PollReply, End]
            assert not [node for node, _ in talks.open if node == "n2"]

    run(scenario())
