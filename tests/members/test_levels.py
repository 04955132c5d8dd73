"""A node remembers the versions of the other members, and refuses those that are too old."""

from __future__ import annotations

import logging

import pytest
from msgspec.structs import replace

from sadik.comms.messages import Kind, decoded, encode
from sadik.errors import CorruptRecord, InvalidRequest, StorageFull, Unavailable
from sadik.members.bootstrap import JoinRequest
from sadik.members.gossip import GossipMessage
from sadik.members.levels import ABSENCES, HOMES, LEVEL, OLDEST, MemberLevels
from sadik.members.membership import REFUSAL_MS
from sadik.members.proof_record import GossipedProofs
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import Cluster, cluster, run
from tests.node.purging.stories import proving

ADVICE = "stop all nodes and upgrade them together, or do a rolling upgrade to 0.5.0 first"


async def start(one: Cluster, name: str, level: int = LEVEL) -> None:
    """Start a stopped node that reports a given level, and let it gossip."""
    gossip = (await one.restart(name, agreed=False)).members._gossip
    message = gossip.message

    def of_level(*given) -> bytes:
        sent = decoded(message(*given), GossipMessage)
        if level < ABSENCES and sent.proofs:
            sent = replace(sent, proofs=GossipedProofs(sent.proofs.recorded, sent.proofs.forgotten))
        return encode(replace(sent, level=level))

    gossip.message = of_level
    await one.pass_s(2)


async def restart(one: Cluster, name: str, level: int = LEVEL) -> None:
    one.crash(name)
    await start(one, name, level)


async def convert(one: Cluster) -> None:
    """Convert an empty bucket at n1. With a member down, that needs all members on 0.5.0 or later."""
    await one.node("n1").bucket_changes.set_properties(b"new", BucketProperties(together=True))


def test_a_restarted_node_knows_the_level_of_a_dead_member() -> None:
    async def story() -> None:
        async with cluster(3, engine="log") as one:
            one.crash("n3")
            await restart(one, "n1")
            one.node("n1").members.check_level(HOMES, "homes")
            await convert(one)
            assert one.node("n1").buckets.properties(b"new").together

    run(story())


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_dead_member_that_was_downgraded_does_not_count_as_new(is_heard: bool) -> None:
    async def story() -> None:
        async with cluster(3, engine="log") as one:
            if not is_heard:
                one.crash("n1")
            await restart(one, "n3", OLDEST)
            one.crash("n3")
            await (restart if is_heard else start)(one, "n1")
            with pytest.raises(Unavailable, match="n3 cannot be reached"):
                await convert(one)
            reason = "newer version of Sadik on node n3" if is_heard else "version of node n3, which is down"
            with pytest.raises(Unavailable, match=reason):
                one.node("n1").members.check_level(HOMES, "homes")
            await start(one, "n3")
            assert one.node("n1").members.has_level(LEVEL)

    run(story())


def test_a_node_that_has_purged_during_an_outage_keeps_its_links_after_a_downgrade() -> None:
    async def story() -> None:
        async with proving() as one:
            one.crash("n3")
            await one.wait_until(lambda: one.node("n1").members.proofs.purged_with, within_s=60)
            await restart(one, "n2", OLDEST)
            assert one.sees("n1", "n2")
            assert one.sees("n2", "n1")

    run(story())


def test_a_peer_before_0_4_is_refused_with_a_few_warnings(caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        async with cluster(2) as one:
            with pytest.raises(InvalidRequest, match=ADVICE):
                await one.node("n1").peers.call("n2", Kind.JOIN, encode(JoinRequest("n1")), timeout_ms=1000)
            await restart(one, "n2", OLDEST - 1)
            for _ in range(60):
                assert not one.sees("n1", "n2")
                assert not one.sees("n2", "n1")
                await one.pass_s(0.25)
            await one.pass_s(REFUSAL_MS / 1000)
            assert ADVICE in one.node("n1").members.refusals()["n2"]
            one.crash("n2")
            await one.pass_s(REFUSAL_MS / 1000)
            assert not one.node("n1").members.refusals()
            await one.restart("n2")
            assert one.sees("n1", "n2")

    run(story())
    warnings = [one.message for one in caplog.records if one.levelno == logging.WARNING]
    assert 2 <= sum(ADVICE in line for line in warnings) <= 10


def test_version_0_4_is_kept_out_only_while_a_bucket_has_a_home(caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        async with cluster(2) as one:
            one.node("n1").buckets.set_properties(b"b", BucketProperties(home="east"))
            await restart(one, "n2", OLDEST)
            assert not one.sees("n1", "n2")
            assert not one.sees("n2", "n1")
            one.node("n1").buckets.set_properties(b"b", BucketProperties())
            await one.wait_until(lambda: one.sees("n1", "n2"))

    run(story())
    assert "node n2 needs a newer version of Sadik" in caplog.text


def test_a_level_is_stored_once_the_disk_has_room() -> None:
    disk, failures = {}, [StorageFull("no room")]

    def store(name: str, data: bytes) -> None:
        if failures:
            raise failures.pop()
        disk[name] = data

    levels = MemberLevels({}, store)
    assert [levels.note("n2", 7, 10) for _ in range(2)] == [True, False]
    with pytest.raises(StorageFull):
        levels.save()
    levels.save()
    assert disk == {"level:n2": b"\x92\x07\x0a"}
    assert [MemberLevels(disk, store).of("n2", actor) for actor in (7, 8)] == [10, None]


def test_a_damaged_level_is_reported() -> None:
    with pytest.raises(CorruptRecord, match="feature levels"):
        MemberLevels({"level:n2": b"\x92"}, print)
