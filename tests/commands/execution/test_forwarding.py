"""If a node refuses a forwarded command without applying it, another replica runs it."""

from __future__ import annotations

import pytest

from sadik.commands.core.values import Failure
from sadik.errors import QuorumMissed, SadikError, StorageFull, Unavailable
from sadik.node.buckets.registry import BucketProperties
from tests.commands.messages import Forwarded, served
from tests.node.cluster import Cluster, run


async def reply_after(refusal: Failure | SadikError, *replicas: str, n: int = 3) -> tuple[bytes, list[str]]:
    """Return n1's reply to a write, and the nodes that it forwarded the write to.

    n2 coordinates the key and refuses. It gives up the coordinator role only after its refusal.
    """
    async with Cluster(3) as cluster:
        await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(n=n))
        await cluster.wait_until(cluster.is_settled)
        client, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n2", *replicas])
        forwarded = Forwarded(cluster, "n1")
        forwarded.instead["n2"] = refusal
        cluster.loop.call_later(0.02, cluster.node("n2").health.mark_stopping)
        return await client.call(b"SETRANGE", key, b"0", b"x"), [sent.node for sent in forwarded.sent]


@pytest.mark.parametrize(
    "refusal",
    [
        Failure("OOM no room"),
        Failure("CLOCK ahead; nothing was done"),
        Failure("BUSY too many"),
        StorageFull("no room"),
        Unavailable("its queue is full; nothing was done"),
    ],
)
def test_another_replica_is_tried(refusal: Failure | SadikError) -> None:
    assert run(reply_after(refusal, "n3")) == (b":1\r\n", ["n2", "n3"])
    assert run(reply_after(refusal, "n1")) == (b":1\r\n", ["n2"])


@pytest.mark.parametrize(
    "refusal",
    [
        QuorumMissed("1 of 2 replicas answered; may have been applied", maybe_applied=True),
        Unavailable("no answer", maybe_applied=True),
        Failure("OOM writes to the other keys may have been applied"),
        Failure("QUOTA enough"),
        Failure("WRONGTYPE other"),
    ],
)
def test_command_that_may_have_been_applied_is_never_retried(refusal: Failure | SadikError) -> None:
    """Nor is one that every replica would refuse."""
    reply, forwarded_to = run(reply_after(refusal))
    assert reply.startswith(b"-")
    assert forwarded_to == ["n2"]


def test_refusal_is_the_reply_if_there_is_no_other_replica() -> None:
    assert run(reply_after(Failure("OOM no room"), n=1)) == (b"-OOM no room\r\n", ["n2"])
