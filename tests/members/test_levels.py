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
from tests.node.cluster import Cluster, run
from tests.node.purging.scenarios import proving

ADVICE = "stop all nodes and upgrade them together, or do a rolling upgrade to 0.5.0 first"


async def start(cluster: Cluster, name: str, level: int = LEVEL) -> None:
    """Start a stopped node that reports a given level, and let it gossip."""
    gossip = (await cluster.restart(name, agreed=False)).members._gossip
    message = gossip.message

    def of_level(*arguments) -> bytes:
        sent = decoded(message(*arguments), GossipMessage)
        if level < ABSENCES and sent.proofs:
            sent = replace(sent, proofs=GossipedProofs(sent.proofs.recorded, sent.proofs.forgotten))
        return encode(replace(sent, level=level))

    gossip.message = of_level
    await cluster.pass_s(2)


async def restart(cluster: Cluster, name: str, level: int = LEVEL) -> None:
    cluster.crash(name)
    await start(cluster, name, level)


async def convert(cluster: Cluster) -> None:
    """Convert an empty bucket at n1. With a member down, that needs all members on 0.5.0 or later."""
    await cluster.node("n1").bucket_changes.set_properties(b"new", BucketProperties(together=True))


def test_a_restarted_node_knows_the_level_of_a_dead_member() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            cluster.crash("n3")
            await restart(cluster, "n1")
            cluster.node("n1").members.check_level(HOMES, "homes")
            await convert(cluster)
            assert cluster.node("n1").buckets.properties(b"new").together

    run(scenario())


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_dead_member_that_was_downgraded_does_not_count_as_new(is_heard: bool) -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            if not is_heard:
                cluster.crash("n1")
            await restart(cluster, "n3", OLDEST)
            cluster.crash("n3")
            await (restart if is_heard else start)(cluster, "n1")
            with pytest.raises(Unavailable, match="n3 cannot be reached"):
                await convert(cluster)
            reason = "newer version of Sadik on node n3" if is_heard else "version of node n3, which is down"
            with pytest.raises(Unavailable, match=reason):
                cluster.node("n1").members.check_level(HOMES, "homes")
            await start(cluster, "n3")
            assert cluster.node("n1").members.has_level(LEVEL)

    run(scenario())


def test_a_node_that_has_purged_during_an_outage_keeps_its_links_after_a_downgrade() -> None:
    async def scenario() -> None:
        async with proving() as cluster:
            cluster.crash("n3")
            await cluster.wait_until(lambda: cluster.node("n1").members.proofs.purged_with, within_s=60)
            await restart(cluster, "n2", OLDEST)
            assert cluster.sees("n1", "n2")
            assert cluster.sees("n2", "n1")

    run(scenario())


def test_a_peer_before_0_4_is_refused_with_a_few_warnings(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            with pytest.raises(InvalidRequest, match=ADVICE):
                await cluster.node("n1").peers.call(
                    "n2", Kind.JOIN, encode(JoinRequest("n1")), timeout_ms=1000
                )
            await restart(cluster, "n2", OLDEST - 1)
            for _ in range(60):
                assert not cluster.sees("n1", "n2")
                assert not cluster.sees("n2", "n1")
                await cluster.pass_s(0.25)
            await cluster.pass_s(REFUSAL_MS / 1000)
            assert ADVICE in cluster.node("n1").members.refusals()["n2"]
            cluster.crash("n2")
            await cluster.pass_s(REFUSAL_MS / 1000)
            assert not cluster.node("n1").members.refusals()
            await cluster.restart("n2")
            assert cluster.sees("n1", "n2")

    run(scenario())
    warnings = [record.message for record in caplog.records if record.levelno == logging.WARNING]
    assert 2 <= sum(ADVICE in line for line in warnings) <= 10


def test_version_0_4_is_kept_out_only_while_a_bucket_has_a_home(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            cluster.node("n1").buckets.set_properties(b"b", BucketProperties(home="east"))
            await restart(cluster, "n2", OLDEST)
            assert not cluster.sees("n1", "n2")
            assert not cluster.sees("n2", "n1")
            cluster.node("n1").buckets.set_properties(b"b", BucketProperties())
            await cluster.wait_until(lambda: cluster.sees("n1", "n2"))

    run(scenario())
    assert "node n2 needs a newer version of Sadik" in caplog.text


def test_a_level_is_stored_once_the_disk_has_free_space() -> None:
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
