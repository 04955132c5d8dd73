"""Each strongly consistent partition is restored from its newest intact copy, or reported as missing."""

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
from tests.backup.scenarios import disk_of, merged_of
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    partition_of,
    strong_cluster,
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
    """Return the disks of three replicas, of which the last lags, and the partition of their keys."""

    async def scenario() -> tuple[list[SimFiles], int]:
        async with strong_cluster(3, engine="log") as cluster:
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
                # As in a backup, the manifest covers all records, so damage is not mistaken for a torn tail.
                checkpoint = cluster.node(name).engine.checkpoint()
                while not checkpoint.is_durable:
                    cluster.node(name).engine.sync()
            return [disk_of(cluster, name) for name in cluster.names], partition

    return run(scenario())


def corrupt(disk: SimFiles, text: bytes, before: int = 0, segment: int = 0) -> None:
    """Overwrite the last occurrence of a text in a log segment, and ``before`` bytes that precede it."""
    name = sorted(name for name in disk.names(f"{DIRECTORY}/log") if name.endswith(".segment"))[segment]
    file = disk.open(f"{DIRECTORY}/log/{name}", write=True)
    file.write_at(b"?" * (before + len(text)), file.read_at(file.size(), 0).rindex(text) - before)
    file.close()


def test_lagging_replica_does_not_resurrect_old_data() -> None:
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
def test_choice_among_mixed_unverified_and_incomplete_copies(
    conditions: dict[str, int], values: dict[bytes, bytes], reason: str
) -> None:
    disks, partition = disks_with(**conditions)
    merged = merged_of(disks)
    assert values_of(merged) == values
    assert merged.strong.gaps == ([MissingPartitions(BUCKET, [partition], reason)] if reason else [])


@pytest.mark.parametrize("before", [0, 150])
def test_a_damaged_record_comes_from_a_copy_at_the_same_position(before: int) -> None:
    """With ``before`` above 0, the damage also destroys the key of the record."""
    disks, _ = disks_with()
    corrupt(disks[0], NEW[b"{t}from"], before)
    merged = merged_of(disks)
    assert (values_of(merged), merged.strong.gaps, merged.strong.unreadable) == (NEW, [], set())


def test_a_damaged_record_never_comes_from_an_older_copy() -> None:
    disks, _ = disks_with()
    for disk in disks[:2]:
        corrupt(disk, NEW[b"{t}from"])
    merged = merged_of(disks)
    assert values_of(merged) == {b"{t}to": b"three"}
    assert len(merged.strong.unreadable) == 1


def test_log_that_lost_unknown_keys_is_reported_as_salvaged() -> None:
    disks, partition = disks_with()
    corrupt(disks[0], b"deleted later", 150)
    (gap,) = merged_of(disks[:1]).strong.gaps
    assert (gap.reason, partition in gap.partitions) == (SALVAGED, True)


def test_records_and_hints_from_before_conversion_to_strong_consistency_are_dropped() -> None:
    """One node has missed the conversion, and its bucket gets a new space in the merge."""
    disks, _ = disks_with()
    stale_engine, hint_engine = MemoryEngine(), MemoryEngine()
    name = digest.address_name(BUCKET, b"stray")
    record = digest.digest(name), name, versions.event(b"", None, 7, 8, payload=b"plain")
    stale_engine.put(*record, BucketRegistry(stale_engine).for_write(BUCKET).space)
    HintStore(hint_engine, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40).add_sets(NodeId("n9"), [record])
    merged = Merged([stale_engine, LogEngine.open(f"{DIRECTORY}/log", files=disks[0], reserve_bytes=0)])
    assert merged.buckets.get(BUCKET).is_strong
    assert (values_of(merged), list(merged.packets()), list(hinted_packets(hint_engine, merged))) == (
        NEW,
        [],
        [],
    )


def test_bucket_without_any_copy_is_reported() -> None:
    engine = MemoryEngine()
    BucketRegistry(engine).set_properties(b"locks", BucketProperties(consistent=True), 1)
    assert list(map(str, Merged([engine]).strong.gaps)) == [
        f"strongly consistent bucket locks, all partitions: {LEFT_OUT}"
    ]
    assert str(MissingPartitions(b"b", [3], "why")) == "strongly consistent bucket b, partition 3: why"
    assert "partitions 0, 1, 2, 3, 4, 5, 6, 7 and 2 more: " in str(
        MissingPartitions(b"b", list(range(10)), "why")
    )


def test_verification_reports_a_partition_without_an_intact_copy(tmp_path: Path) -> None:
    (disk, *_), partition = disks_with(n1=INCOMPLETE)
    directory = tmp_path / "backup" / "n1"
    for log in LOGS:
        (directory / log).mkdir(parents=True)
        for name in disk.names(f"{DIRECTORY}/{log}"):
            file = disk.open(f"{DIRECTORY}/{log}/{name}")
            (directory / log / name).write_bytes(file.read_at(file.size(), 0))
    shutil.copy(directory / "log" / "BIRTH", directory)
    manifests = {log: manifest_digest((directory / log / "MANIFEST").read_bytes()) for log in LOGS}
    BackupRecord(FORMAT, "c", "0" * 32, 5, [NodeCopy("n1", "n1", manifests)]).write(
        SystemFiles(), str(directory.parent)
    )
    assert verify(SystemFiles(), str(directory.parent), print).gaps == [
        MissingPartitions(BUCKET, [partition], LEFT_OUT)
    ]
    # The other nodes of its cluster may have the partition.
    assert verify(SystemFiles(), str(directory), print).gaps == []


def test_unreadable_record_of_an_unknown_bucket_marks_its_partition_as_salvaged() -> None:
    (disk, *_), partition = disks_with()
    engine = LogEngine.open(f"{DIRECTORY}/log", files=disk, reserve_bytes=0)
    record = next(
        stored for stored in engine.scan(b"", b"\xff" * 16, 100) if stored.name.endswith(b"{t}from")
    )
    engine.put(record.digest, record.name, b"in no space", 0)
    engine.sync()
    corrupt(disk, b"in no space", segment=-1)
    with pytest.raises(CorruptRecord):
        engine.get(record.digest)
    assert Merged([engine]).strong.gaps == [MissingPartitions(BUCKET, [partition], SALVAGED)]
