"""The identity record keeps a node from using a directory that is not its own."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from sadik.config import NodeConfig, StorageConfig
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.errors import InvalidRequest, StorageFull, WrongFormat
from sadik.hashing.address_hash import address_hash
from sadik.node.identity import (
    HASH,
    IdentityRecord,
    check_absence,
    check_partitions,
    copy_identity_to_engine_directory,
    joined,
    read,
    read_or_create,
)
from sadik.sim.runtime.disk_faults import Fault
from sadik.sim.runtime.files import SimFiles
from tests.installed import installed


def identity_of(
    directory: Path,
    *,
    engine: str = "log",
    slots: bool = False,
    fresh: IdentityRecord | None = None,
    **options: Any,
) -> IdentityRecord:
    storage = StorageConfig(engine=engine)
    config = NodeConfig(data_directory=str(directory), storage=storage, without_slots=not slots, **options)
    return read_or_create(SystemFiles(), config, SystemClock(), SystemEntropy(), fresh=fresh)


def test_empty_directory_founds_a_cluster_and_keeps_its_identity(tmp_path: Path) -> None:
    """Defaults are generated once, so a second start finds the same node."""
    first = identity_of(tmp_path)
    assert first.partitions == 1024
    assert first.cluster == "sadik"
    assert identity_of(tmp_path) == first


def test_a_cluster_that_awaits_its_first_layout_still_does_after_a_start_without_the_option(
    tmp_path: Path,
) -> None:
    """A power cut may lose the layout, and the founder must not create a different one."""
    assert identity_of(tmp_path, await_layout=True).await_layout
    assert identity_of(tmp_path, await_layout=False).await_layout


@pytest.mark.parametrize(
    ("field", "value"), [("cluster", "other"), ("node_id", "other"), ("partitions", 512), ("engine", "lmdb")]
)
def test_mismatched_identity_field_is_refused_by_name(tmp_path: Path, field: str, value: object) -> None:
    """The data of another cluster, node or layout must never be mistaken for this node's."""
    before = identity_of(tmp_path, cluster="mine", node_id="a")
    with pytest.raises(WrongFormat, match=field.replace("_", "-")):
        identity_of(tmp_path, **{field: value})
    assert identity_of(tmp_path) == before


def test_unrelated_directory_is_left_untouched(tmp_path: Path) -> None:
    """A node started in the wrong directory must not create files there."""
    (tmp_path / "photos").mkdir()
    with pytest.raises(WrongFormat, match="not a Sadik data directory"):
        identity_of(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["photos"]


def test_error_for_a_directory_of_several_nodes_names_them(tmp_path: Path) -> None:
    """The demo has the same default directory as a single node."""
    for name in ("n2", "n1"):
        (tmp_path / name).mkdir()
        identity_of(tmp_path / name)
        (tmp_path / f"{name}.log").touch()
    with pytest.raises(WrongFormat, match=f"of nodes: n1, n2. .* --data {tmp_path}/n1, or"):
        identity_of(tmp_path)


def test_error_for_a_subdirectory_names_the_data_directory(tmp_path: Path) -> None:
    """The engine's subdirectory has a copy of the record, and would look like a node that has lost its
    data."""
    identity_of(tmp_path)
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "BIRTH").write_bytes((tmp_path / "BIRTH").read_bytes())
    with pytest.raises(WrongFormat, match=f"subdirectory of a node's data directory: use --data {tmp_path}$"):
        identity_of(tmp_path / "log")


def test_a_new_file_system_is_an_empty_directory(tmp_path: Path) -> None:
    """A volume that is mounted as the data directory contains the ``lost+found`` of mkfs.ext4."""
    (tmp_path / "lost+found").mkdir()
    assert identity_of(tmp_path) == identity_of(tmp_path)


def test_newer_format_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    """As after a downgrade."""
    text = '{"format": 2, "whatever": true}'
    (tmp_path / "BIRTH").write_text(text)
    with pytest.raises(WrongFormat, match="format 2"):
        identity_of(tmp_path)
    assert (tmp_path / "BIRTH").read_text() == text


def identity_with_copy(directory: Path) -> IdentityRecord:
    record = identity_of(directory)
    (directory / "log").mkdir()
    copy_identity_to_engine_directory(SystemFiles(), str(directory), record)
    return identity_of(directory)


@pytest.mark.parametrize("name", ["BIRTH", "log/BIRTH"])
def test_a_newer_format_in_one_of_the_two_records_is_not_taken_for_damage(tmp_path: Path, name: str) -> None:
    identity_with_copy(tmp_path)
    text = '{"format": 2}'
    (tmp_path / name).write_text(text)
    with pytest.raises(WrongFormat, match="format 2"):
        identity_of(tmp_path)
    assert (tmp_path / name).read_text() == text


@pytest.mark.parametrize("name", ["BIRTH", "log/BIRTH"])
def test_a_damaged_partition_count_is_restored_from_the_other_record(tmp_path: Path, name: str) -> None:
    record, path = identity_with_copy(tmp_path), tmp_path / name
    intact = path.read_text()
    path.write_text(intact.replace('"partitions": 1024', '"partitions": 1025'))
    assert identity_of(tmp_path) == record
    copy_identity_to_engine_directory(SystemFiles(), str(tmp_path), record)
    assert path.read_text() == intact


def test_a_damaged_record_is_refused(tmp_path: Path) -> None:
    """A truncated record is no reason to found a new cluster over old data."""
    identity_of(tmp_path)
    path = tmp_path / "BIRTH"
    path.write_bytes(path.read_bytes()[:-20])
    with pytest.raises(WrongFormat, match="cannot be read"):
        identity_of(tmp_path)


def test_a_crash_while_founding_leaves_a_directory_that_can_be_founded(tmp_path: Path) -> None:
    """The temporary file of an interrupted founding does not count as an unrelated file."""
    (tmp_path / "BIRTH.tmp").write_text("half")
    (tmp_path / "LOCK").touch()
    assert identity_of(tmp_path).format == 1


def identity_on(files: SimFiles) -> IdentityRecord:
    """The same on a simulated disk with a directory ``/data``."""
    return read_or_create(files, NodeConfig(data_directory="/data"), SystemClock(), SystemEntropy())


@pytest.mark.parametrize("unused_bytes", [0, 1, 100])
def test_full_disk_is_reported_as_full_and_founding_succeeds_once_there_is_space(unused_bytes: int) -> None:
    """The OS first returns a short write, and then fails the next one. Both mean that the disk is full."""
    files = SimFiles(capacity_bytes=unused_bytes, directories=["/data"])
    with pytest.raises(StorageFull, match=r"no disk space for /data/BIRTH"):
        identity_on(files)
    assert not files.exists("/data/BIRTH")
    files.capacity_bytes = 1000
    assert identity_on(files) == identity_on(files)


def test_short_write_is_continued_if_there_is_space() -> None:
    files = SimFiles(directories=["/data"])
    files.script.inject(Fault("write", code=0, taken=10))
    assert identity_on(files) == identity_on(files)


@pytest.mark.parametrize("kind", ["create", "write", "sync", "rename", "sync_directory"])
def test_io_error_is_not_reported_as_a_full_disk(kind: str) -> None:
    files = SimFiles(directories=["/data"])
    files.script.inject(Fault(kind))
    with pytest.raises(OSError, match="Input/output error"):
        identity_on(files)
    assert identity_on(files) == identity_on(files)


@pytest.mark.parametrize("partitions", [0, -1, 3, 1000, 32768])
def test_partitions_must_be_a_power_of_two(partitions: int) -> None:
    """A token's top bits select one of the equal partitions."""
    with pytest.raises(InvalidRequest, match="power of two"):
        check_partitions(partitions)


def test_each_directory_has_a_unique_id(tmp_path: Path) -> None:
    """It distinguishes a wiped node, or an earlier incarnation, from the node that the cluster knows."""
    directory_ids = set()
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        record = identity_of(tmp_path / name, node_id="n1")
        assert 0 <= record.directory_id < 1 << 64
        assert identity_of(tmp_path / name).directory_id == record.directory_id
        directory_ids.add(record.directory_id)
    assert len(directory_ids) == 2


def test_record_from_before_directory_ids_gets_a_derived_one(tmp_path: Path) -> None:
    """An in-place upgrade: the id is derived from the record's other fields, so it is the same at every
    start."""
    identity_of(tmp_path)
    path = tmp_path / "BIRTH"
    old = {
        name: value
        for name, value in json.loads(path.read_text()).items()
        if name not in ("directory", "founder")
    }
    path.write_text(json.dumps({**old, "cluster_id": "c" * 32, "node_id": "n1", "created_ms": 1}))
    text = path.read_text()
    record = identity_of(tmp_path)
    assert record.founder
    assert f"{record.directory_id:016x}" == "ef5a82239e4f7e5a"
    assert path.read_text() == text


def test_malformed_directory_id_is_refused(tmp_path: Path) -> None:
    """A manual edit of the record fails at startup, and not in the middle of a handshake."""
    identity_of(tmp_path)
    path = tmp_path / "BIRTH"
    path.write_text(json.dumps({**json.loads(path.read_text()), "directory": "mine"}))
    with pytest.raises(WrongFormat, match="16 hex digits"):
        identity_of(tmp_path)


def join(directory: Path, **fields: object) -> IdentityRecord:
    """The identity that a new directory gets when it joins the seeds' cluster."""
    (directory / "elsewhere").mkdir()
    record = identity_of(directory / "elsewhere", node_id="n9")
    asked = {"wanted_cluster": None, "wanted_partitions": None, "hash": HASH, **fields}
    return joined(record, cluster="theirs", cluster_id="f" * 32, partitions=64, **asked)  # type: ignore[arg-type]


def test_joining_node_adopts_the_identity_of_the_cluster(tmp_path: Path) -> None:
    """It keeps its node id and directory id, and is not a founder: it gets the cluster's layout."""
    record = join(tmp_path, wanted_cluster="theirs", wanted_partitions=64)
    assert (record.cluster, record.cluster_id, record.partitions) == ("theirs", "f" * 32, 64)
    assert record.node_id == "n9"
    assert not record.founder
    home = tmp_path / "home"
    home.mkdir()
    fields = {"cluster": None, "node_id": None, "partitions": None, "engine": "log"}
    assert read(SystemFiles(), str(home), **fields) is None  # type: ignore[arg-type]
    assert identity_of(home, fresh=record) == record
    assert identity_of(home) == record
    # An existing identity is never replaced.
    assert identity_of(home, fresh=identity_of(tmp_path / "elsewhere")) == record


@pytest.mark.parametrize(
    "wrong", [{"wanted_cluster": "mine"}, {"wanted_partitions": 128}, {"hash": "md5"}], ids=str
)
def test_cluster_that_does_not_match_the_options_is_not_joined(
    tmp_path: Path, wrong: dict[str, object]
) -> None:
    """A wrong seed list must not silently add a node to another cluster."""
    with pytest.raises(WrongFormat, match=r"cannot join"):
        join(tmp_path, **wrong)


def test_node_that_was_down_beyond_the_horizon_is_refused_with_advice() -> None:
    """M3: tombstones are purged by then, so it would resurrect deleted data."""
    day_ms = 24 * 3_600_000
    check_absence(10 * day_ms, 10 * day_ms, "/data")
    with pytest.raises(WrongFormat, match="empty directory: move /data away") as caught:
        check_absence(10 * day_ms + 1, 10 * day_ms, "/data")
    assert "--horizon-ms 264h" in str(caught.value)


@pytest.mark.parametrize("slots", [False, True])
def test_slots_are_fixed_when_a_cluster_is_created(tmp_path: Path, slots: bool) -> None:
    """The option has no effect at a later start, and a joining node adopts the cluster's setting."""
    founder = identity_of(tmp_path, slots=slots)
    assert identity_of(tmp_path, slots=not slots).has_slots == founder.has_slots == slots
    # Earlier versions compare the hash with this name, and refuse a directory or a cluster with another.
    assert (founder.hash == "blake3-128") != slots
    (tmp_path / "other").mkdir()
    fields = {"cluster": "c", "cluster_id": founder.cluster_id, "partitions": 64, "hash": founder.hash}
    other = identity_of(tmp_path / "other", slots=not slots)
    assert joined(other, **fields, wanted_cluster=None, wanted_partitions=None).has_slots == slots


@pytest.mark.parametrize("slots", [False, True])
def test_hash_is_fixed_at_creation_and_another_is_refused_by_name(tmp_path: Path, slots: bool) -> None:
    founder = identity_of(tmp_path, hash="sha256", slots=slots)
    assert (founder.hash_label, founder.has_slots) == (address_hash("sha256").label, slots)
    assert identity_of(tmp_path) == identity_of(tmp_path, hash="sha256") == founder
    with pytest.raises(WrongFormat, match="created with hash 'sha256'; it cannot be started with 'blake3'"):
        identity_of(tmp_path, hash="blake3")
    (tmp_path / "other").mkdir()
    other = identity_of(tmp_path / "other")
    with pytest.raises(WrongFormat, match="created with hash 'blake3'; it cannot be started with 'sha256'"):
        identity_of(tmp_path / "other", hash="sha256")
    fields = {"cluster": "c", "cluster_id": founder.cluster_id, "partitions": 64, "hash": founder.hash}
    fields |= {"wanted_cluster": None, "wanted_partitions": None}
    assert joined(other, **fields).hash == joined(other, **fields, wanted_hash="sha256").hash == founder.hash
    with pytest.raises(WrongFormat, match=r"cannot join with hash 'blake3': .* has hash 'sha256'"):
        joined(other, **fields, wanted_hash="blake3")


def test_directory_is_refused_if_its_hash_is_gone_or_has_changed(tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    with installed(tmp_path, {"sadik.hashes": {"mine": "tests.hashing.test_address_hash:sha1"}}):
        identity_of(data, hash="mine")
    with pytest.raises(WrongFormat, match="created with hash 'mine': unknown hash 'mine'; available"):
        identity_of(data)
    with (
        installed(tmp_path, {"sadik.hashes": {"mine": "tests.hashing.test_address_hash:sha512"}}),
        pytest.raises(WrongFormat, match="'mine' does not match the cluster's"),
    ):
        identity_of(data)
