"""Each partition of an exact bucket comes from its newest sound copy, and a missing one is named."""

from __future__ import annotations

import shutil
from itertools import permutations
from pathlib import Path

import pytest

from sadik.backup.directory import FORMAT, LOGS, BackupRecord, NodeCopy, manifest_digest
from sadik.backup.merging import Merged, hinted_packets
from sadik.backup.strong_copies import BEHIND, LEFT_OUT, SALVAGED, MissingPartitions
from sadik.backup.verification import verify
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord
from sadik.features.consistent.voting import INCOMPLETE, MIXED, UNVERIFIED
from sadik.ids import NodeId
from sadik.kernels import digest, packets, versions
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.repair.hints.store import HintStore
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from tests.backup.stories import disk_of, merged_of
from tests.features.consistent.stories import (
    at_rest,
    bucket_at,
    call,
    exact_cluster,
    partition_of,
    until_served,
)
from tests.node.cluster import BUCKET, DIRECTORY, run

OLD = {b"{t}gone": b"deleted later", b"{t}from": b"ten", b"{t}to": b"nothing"}
NEW = {b"{t}from": b"seven" * 20, b"{t}to": b"three"}


def values_of(merged: Merged) -> dict[bytes, bytes]:
    found = {}
    for _, packet in merged.strong.packets():
        batch = packets.decode_sets([packet])[0]
        for index in range(batch.count):
            (value,) = versions.decode(batch.payload(index))[1]
            found[batch.name(index)[4:]] = value.payload
    return found


def disks_with(**conditions: int) -> tuple[list[SimFiles], int]:
    """The disks of three replicas, of which the last lags; and the partition of their keys."""

    async def scenario() -> tuple[list[SimFiles], int]:
        async with exact_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "MSET", *(word for pair in OLD.items() for word in pair))
            await at_rest(cluster)
            await cluster.isolate("n3")
            await until_served(cluster, "n1", "DEL", "{t}gone")
            await until_served(cluster, "n1", "MSET", *(word for pair in NEW.items() for word in pair))
            partition = partition_of(cluster, b"{t}")
            for name, condition in conditions.items():
                bucket_at(cluster, name).hard_state.downgrade([partition], condition)
                bucket_at(cluster, name).hard_state.save()
            for name in cluster.names:
                # As in a backup, the manifest vouches for all records. So damage is no torn end of the log.
                checkpoint = cluster.node(name).engine.checkpoint()
                while not checkpoint.is_durable:
                    cluster.node(name).engine.sync()
            return [disk_of(cluster, name) for name in cluster.names], partition

    return run(scenario())


def spoil(disk: SimFiles, text: bytes, before: int = 0, segment: int = 0) -> None:
    """Overwrite the last place of a text in a segment of the log, and some bytes before it."""
    name = sorted(name for name in disk.names(f"{DIRECTORY}/log") if name.endswith(".segment"))[segment]
    file = disk.open(f"{DIRECTORY}/log/{name}", write=True)
    file.write_at(b"?" * (before + len(text)), file.read_at(file.size(), 0).rindex(text) - before)
    file.close()


def test_a_replica_that_lags_brings_nothing_back() -> None:
    disks, _ = disks_with()
    for order in permutations(disks):
        merged = merged_of(disk.fork() for disk in order)
        assert (values_of(merged), merged.strong.gaps, list(merged.packets())) == (NEW, [], [])
    assert values_of(merged_of(disks[2:])) == OLD


@pytest.mark.parametrize(
    ("conditions", "values", "reason"),
    [
        ({"n1": MIXED}, NEW, ""),
        ({"n1": UNVERIFIED, "n2": MIXED}, OLD, BEHIND),
        ({"n1": MIXED, "n2": UNVERIFIED, "n3": UNVERIFIED}, NEW, SALVAGED),
        ({"n1": MIXED, "n2": MIXED}, OLD, BEHIND),
        ({"n1": MIXED, "n2": INCOMPLETE, "n3": INCOMPLETE}, NEW, SALVAGED),
        ({"n1": INCOMPLETE, "n2": INCOMPLETE, "n3": INCOMPLETE}, {}, LEFT_OUT),
    ],
)
def test_copies_that_are_not_sound(
    conditions: dict[str, int], values: dict[bytes, bytes], reason: str
) -> None:
    disks, partition = disks_with(**conditions)
    merged = merged_of(disks)
    assert values_of(merged) == values
    assert merged.strong.gaps == ([MissingPartitions(BUCKET, [partition], reason)] if reason else [])


@pytest.mark.parametrize("before", [0, 150])
def test_a_damaged_record_comes_from_a_copy_at_the_same_position(before: int) -> None:
    """With bytes before the value, the damage also takes the key of the record."""
    disks, _ = disks_with()
    spoil(disks[0], NEW[b"{t}from"], before)
    merged = merged_of(disks)
    assert (values_of(merged), merged.strong.gaps, merged.strong.unreadable) == (NEW, [], set())


def test_a_damaged_record_never_comes_from_an_older_copy() -> None:
    disks, _ = disks_with()
    for disk in disks[:2]:
        spoil(disk, NEW[b"{t}from"])
    merged = merged_of(disks)
    assert values_of(merged) == {b"{t}to": b"three"}
    assert len(merged.strong.unreadable) == 1


def test_a_log_with_a_loss_of_unknown_keys_is_not_sound() -> None:
    disks, partition = disks_with()
    spoil(disks[0], b"deleted later", 150)
    (gap,) = merged_of(disks[:1]).strong.gaps
    assert (gap.reason, partition in gap.partitions) == (SALVAGED, True)


def test_records_and_hints_from_before_the_bucket_was_exact_do_not_come() -> None:
    """One node has not heard of the change, and its bucket gets a new space in the merge."""
    disks, _ = disks_with()
    behind, kept = MemoryEngine(), MemoryEngine()
    name = digest.address_name(BUCKET, b"stray")
    item = digest.digest(name), name, versions.event(b"", None, 7, 8, payload=b"plain")
    behind.put(*item, BucketRegistry(behind).for_write(BUCKET).space)
    HintStore(kept, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40).add_sets(NodeId("n9"), [item])
    merged = Merged([behind, LogEngine.open(f"{DIRECTORY}/log", files=disks[0], reserve_bytes=0)])
    assert merged.buckets.get(BUCKET).is_strong
    assert (values_of(merged), list(merged.packets()), list(hinted_packets(kept, merged))) == (NEW, [], [])


def test_a_bucket_without_any_copy_is_named() -> None:
    engine = MemoryEngine()
    BucketRegistry(engine).set_properties(b"locks", BucketProperties(consistent=True), 1)
    assert list(map(str, Merged([engine]).strong.gaps)) == [
        f"strongly consistent bucket locks, all partitions: {LEFT_OUT}"
    ]
    assert str(MissingPartitions(b"b", [3], "why")) == "strongly consistent bucket b, partition 3: why"
    assert "partitions 0, 1, 2, 3, 4, 5, 6, 7 and 2 more: " in str(
        MissingPartitions(b"b", list(range(10)), "why")
    )


def test_verification_names_a_partition_without_a_sound_copy(tmp_path: Path) -> None:
    (disk, *_), partition = disks_with(n1=INCOMPLETE)
    place = tmp_path / "backup" / "n1"
    for log in LOGS:
        (place / log).mkdir(parents=True)
        for name in disk.names(f"{DIRECTORY}/{log}"):
            file = disk.open(f"{DIRECTORY}/{log}/{name}")
            (place / log / name).write_bytes(file.read_at(file.size(), 0))
    shutil.copy(place / "log" / "BIRTH", place)
    manifests = {log: manifest_digest((place / log / "MANIFEST").read_bytes()) for log in LOGS}
    BackupRecord(FORMAT, "c", "0" * 32, 5, [NodeCopy("n1", "n1", manifests)]).write(
        SystemFiles(), str(place.parent)
    )
    assert verify(SystemFiles(), str(place.parent), print).gaps == [
        MissingPartitions(BUCKET, [partition], LEFT_OUT)
    ]
    # The other nodes of its cluster may have the partition.
    assert verify(SystemFiles(), str(place), print).gaps == []


def test_an_unreadable_record_of_no_known_bucket_makes_its_partition_unsound() -> None:
    (disk, *_), partition = disks_with()
    engine = LogEngine.open(f"{DIRECTORY}/log", files=disk, reserve_bytes=0)
    record = next(one for one in engine.scan(b"", b"\xff" * 16, 100) if one.name.endswith(b"{t}from"))
    engine.put(record.digest, record.name, b"in no space", 0)
    engine.sync()
    spoil(disk, b"in no space", segment=-1)
    with pytest.raises(CorruptRecord):
        engine.get(record.digest)
    assert Merged([engine]).strong.gaps == [MissingPartitions(BUCKET, [partition], SALVAGED)]
