"""The birth record keeps a node off directories that are not its own."""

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


def born(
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


def test_an_empty_directory_founds_a_cluster_and_keeps_its_facts(tmp_path: Path) -> None:
    """Defaults are drawn once: a second start finds the same node."""
    first = born(tmp_path)
    assert first.partitions == 1024
    assert first.cluster == "sadik"
    assert born(tmp_path) == first


def test_a_cluster_that_awaits_its_first_layout_still_does_after_a_start_without_the_option(
    tmp_path: Path,
) -> None:
    """A power cut may take the layout, and the founder must not make another one in its place."""
    assert born(tmp_path, await_layout=True).await_layout
    assert born(tmp_path, await_layout=False).await_layout


@pytest.mark.parametrize(
    ("fact", "value"), [("cluster", "other"), ("node_id", "other"), ("partitions", 512), ("engine", "lmdb")]
)
def test_a_fact_that_does_not_match_is_refused_by_name(tmp_path: Path, fact: str, value: object) -> None:
    """Another cluster's, node's or layout's data must never be taken for our own."""
    before = born(tmp_path, cluster="mine", node_id="a")
    with pytest.raises(WrongFormat, match=fact.replace("_", "-")):
        born(tmp_path, **{fact: value})
    assert born(tmp_path) == before


def test_a_directory_of_something_else_is_left_alone(tmp_path: Path) -> None:
    """A node started in the wrong place must not litter it."""
    (tmp_path / "photos").mkdir()
    with pytest.raises(WrongFormat, match="not a Sadik data directory"):
        born(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["photos"]


def test_a_directory_of_several_nodes_names_them(tmp_path: Path) -> None:
    """The demo's default directory is that of a single node, too."""
    for name in ("n2", "n1"):
        (tmp_path / name).mkdir()
        born(tmp_path / name)
        (tmp_path / f"{name}.log").touch()
    with pytest.raises(WrongFormat, match=f"of nodes: n1, n2. .* --data {tmp_path}/n1, or"):
        born(tmp_path)


def test_a_part_of_a_directory_names_the_whole(tmp_path: Path) -> None:
    """The engine's part has a copy of the record, and would pass for a node that has lost its data."""
    born(tmp_path)
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "BIRTH").write_bytes((tmp_path / "BIRTH").read_bytes())
    with pytest.raises(WrongFormat, match=f"subdirectory of a node's data directory: use --data {tmp_path}$"):
        born(tmp_path / "log")


def test_a_new_file_system_is_an_empty_directory(tmp_path: Path) -> None:
    """A volume that is mounted as the data directory has what mkfs.ext4 puts there."""
    (tmp_path / "lost+found").mkdir()
    assert born(tmp_path) == born(tmp_path)


def test_a_newer_format_is_refused_politely(tmp_path: Path) -> None:
    """A downgrade says so and changes nothing."""
    text = '{"format": 2, "whatever": true}'
    (tmp_path / "BIRTH").write_text(text)
    with pytest.raises(WrongFormat, match="format 2"):
        born(tmp_path)
    assert (tmp_path / "BIRTH").read_text() == text


def born_with_copy(directory: Path) -> IdentityRecord:
    record = born(directory)
    (directory / "log").mkdir()
    copy_identity_to_engine_directory(SystemFiles(), str(directory), record)
    return born(directory)


@pytest.mark.parametrize("name", ["BIRTH", "log/BIRTH"])
def test_a_newer_format_in_one_of_the_two_records_is_not_taken_for_damage(tmp_path: Path, name: str) -> None:
    born_with_copy(tmp_path)
    text = '{"format": 2}'
    (tmp_path / name).write_text(text)
    with pytest.raises(WrongFormat, match="format 2"):
        born(tmp_path)
    assert (tmp_path / name).read_text() == text


@pytest.mark.parametrize("name", ["BIRTH", "log/BIRTH"])
def test_a_damaged_partition_count_is_restored_from_the_other_record(tmp_path: Path, name: str) -> None:
    record, path = born_with_copy(tmp_path), tmp_path / name
    intact = path.read_text()
    path.write_text(intact.replace('"partitions": 1024', '"partitions": 1025'))
    assert born(tmp_path) == record
    copy_identity_to_engine_directory(SystemFiles(), str(tmp_path), record)
    assert path.read_text() == intact


def test_a_damaged_record_is_refused(tmp_path: Path) -> None:
    """Half a record is not a reason to found a new cluster over old data."""
    born(tmp_path)
    path = tmp_path / "BIRTH"
    path.write_bytes(path.read_bytes()[:-20])
    with pytest.raises(WrongFormat, match="cannot be read"):
        born(tmp_path)


def test_a_crash_while_founding_leaves_a_directory_that_can_be_founded(tmp_path: Path) -> None:
    """The temporary file of an interrupted founding is no stranger."""
    (tmp_path / "BIRTH.tmp").write_text("half")
    (tmp_path / "LOCK").touch()
    assert born(tmp_path).format == 1


def born_on(files: SimFiles) -> IdentityRecord:
    """The same on a simulated disk with a directory ``/data``."""
    return read_or_create(files, NodeConfig(data_directory="/data"), SystemClock(), SystemEntropy())


@pytest.mark.parametrize("unused_bytes", [0, 1, 100])
def test_a_full_disk_is_told_as_one_and_can_be_founded_once_there_is_room(unused_bytes: int) -> None:
    """A system first ends the write early, and has no room for the next: room is what is missing."""
    files = SimFiles(capacity_bytes=unused_bytes, directories=["/data"])
    with pytest.raises(StorageFull, match=r"no disk space for /data/BIRTH"):
        born_on(files)
    assert not files.exists("/data/BIRTH")
    files.capacity_bytes = 1000
    assert born_on(files) == born_on(files)


def test_a_short_write_goes_on_where_there_is_room() -> None:
    files = SimFiles(directories=["/data"])
    files.script.inject(Fault("write", code=0, taken=10))
    assert born_on(files) == born_on(files)


@pytest.mark.parametrize("kind", ["create", "write", "sync", "rename", "sync_directory"])
def test_a_disk_that_fails_is_not_called_full(kind: str) -> None:
    files = SimFiles(directories=["/data"])
    files.script.inject(Fault(kind))
    with pytest.raises(OSError, match="Input/output error"):
        born_on(files)
    assert born_on(files) == born_on(files)


@pytest.mark.parametrize("partitions", [0, -1, 3, 1000, 32768])
def test_partitions_must_be_a_power_of_two(partitions: int) -> None:
    """Equal partitions are cut by the token's top bits."""
    with pytest.raises(InvalidRequest, match="power of two"):
        check_partitions(partitions)


def test_each_directory_has_a_number_of_its_own(tmp_path: Path) -> None:
    """It tells a wiped node, and an older life of one, from the node that the cluster knows."""
    numbers = set()
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        record = born(tmp_path / name, node_id="n1")
        assert 0 <= record.directory_id < 1 << 64
        assert born(tmp_path / name).directory_id == record.directory_id
        numbers.add(record.directory_id)
    assert len(numbers) == 2


def test_a_record_from_before_directories_had_numbers_has_one_all_the_same(tmp_path: Path) -> None:
    """An upgrade in place: the number follows from what names the directory, the same at every start."""
    born(tmp_path)
    path = tmp_path / "BIRTH"
    old = {
        name: it for name, it in json.loads(path.read_text()).items() if name not in ("directory", "founder")
    }
    path.write_text(json.dumps({**old, "cluster_id": "c" * 32, "node_id": "n1", "created_ms": 1}))
    text = path.read_text()
    record = born(tmp_path)
    assert record.founder
    assert f"{record.directory_id:016x}" == "ef5a82239e4f7e5a"
    assert path.read_text() == text


def test_a_directory_that_is_no_number_is_refused(tmp_path: Path) -> None:
    """Whoever edits the record by hand is told at the start, not in the middle of a handshake."""
    born(tmp_path)
    path = tmp_path / "BIRTH"
    path.write_text(json.dumps({**json.loads(path.read_text()), "directory": "mine"}))
    with pytest.raises(WrongFormat, match="16 hex digits"):
        born(tmp_path)


def join(directory: Path, **facts: object) -> IdentityRecord:
    """What the seeds' cluster makes of a directory that is not born yet."""
    (directory / "elsewhere").mkdir()
    record = born(directory / "elsewhere", node_id="n9")
    asked = {"wanted_cluster": None, "wanted_partitions": None, "hash": HASH, **facts}
    return joined(record, cluster="theirs", cluster_id="f" * 32, partitions=64, **asked)  # type: ignore[arg-type]


def test_a_node_that_joins_is_born_with_the_facts_of_the_cluster(tmp_path: Path) -> None:
    """It keeps its name and its number, and founds nothing: its layout is the cluster's."""
    record = join(tmp_path, wanted_cluster="theirs", wanted_partitions=64)
    assert (record.cluster, record.cluster_id, record.partitions) == ("theirs", "f" * 32, 64)
    assert record.node_id == "n9"
    assert not record.founder
    home = tmp_path / "home"
    home.mkdir()
    facts = {"cluster": None, "node_id": None, "partitions": None, "engine": "log"}
    assert read(SystemFiles(), str(home), **facts) is None  # type: ignore[arg-type]
    assert born(home, fresh=record) == record
    assert born(home) == record
    # Who is born already stays who it is.
    assert born(home, fresh=born(tmp_path / "elsewhere")) == record


@pytest.mark.parametrize(
    "wrong", [{"wanted_cluster": "mine"}, {"wanted_partitions": 128}, {"hash": "md5"}], ids=str
)
def test_a_cluster_that_is_not_what_was_asked_for_is_not_joined(
    tmp_path: Path, wrong: dict[str, object]
) -> None:
    """A wrong seed list must not make a node of another cluster in silence."""
    with pytest.raises(WrongFormat, match=r"cannot join"):
        join(tmp_path, **wrong)


def test_a_node_that_was_away_beyond_the_horizon_is_refused_and_told_what_to_do() -> None:
    """M3: deletes are forgotten by then, and it would bring the deleted back."""
    day_ms = 24 * 3_600_000
    check_absence(10 * day_ms, 10 * day_ms, "/data")
    with pytest.raises(WrongFormat, match="empty directory: move /data away") as caught:
        check_absence(10 * day_ms + 1, 10 * day_ms, "/data")
    assert "--horizon-ms 264h" in str(caught.value)


@pytest.mark.parametrize("slots", [False, True])
def test_slots_of_a_cluster_are_fixed_at_its_birth(tmp_path: Path, slots: bool) -> None:
    """The option of a later start changes nothing, and a node that joins takes the cluster's."""
    founder = born(tmp_path, slots=slots)
    assert born(tmp_path, slots=not slots).has_slots == founder.has_slots == slots
    # Earlier versions compare the hash with this name, and refuse a directory or a cluster with another.
    assert (founder.hash == "blake3-128") != slots
    (tmp_path / "other").mkdir()
    facts = {"cluster": "c", "cluster_id": founder.cluster_id, "partitions": 64, "hash": founder.hash}
    other = born(tmp_path / "other", slots=not slots)
    assert joined(other, **facts, wanted_cluster=None, wanted_partitions=None).has_slots == slots


@pytest.mark.parametrize("slots", [False, True])
def test_hash_is_fixed_at_birth_and_another_is_refused_by_name(tmp_path: Path, slots: bool) -> None:
    founder = born(tmp_path, hash="sha256", slots=slots)
    assert (founder.hash_label, founder.has_slots) == (address_hash("sha256").label, slots)
    assert born(tmp_path) == born(tmp_path, hash="sha256") == founder
    with pytest.raises(WrongFormat, match="created with hash 'sha256'; it cannot be started with 'blake3'"):
        born(tmp_path, hash="blake3")
    (tmp_path / "other").mkdir()
    other = born(tmp_path / "other")
    with pytest.raises(WrongFormat, match="created with hash 'blake3'; it cannot be started with 'sha256'"):
        born(tmp_path / "other", hash="sha256")
    facts = {"cluster": "c", "cluster_id": founder.cluster_id, "partitions": 64, "hash": founder.hash}
    facts |= {"wanted_cluster": None, "wanted_partitions": None}
    assert joined(other, **facts).hash == joined(other, **facts, wanted_hash="sha256").hash == founder.hash
    with pytest.raises(WrongFormat, match=r"cannot join with hash 'blake3': .* has hash 'sha256'"):
        joined(other, **facts, wanted_hash="blake3")


def test_directory_is_refused_if_its_hash_is_gone_or_has_changed(tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    with installed(tmp_path, {"sadik.hashes": {"mine": "tests.hashing.test_address_hash:sha1"}}):
        born(data, hash="mine")
    with pytest.raises(WrongFormat, match="created with hash 'mine': unknown hash 'mine'; available"):
        born(data)
    with (
        installed(tmp_path, {"sadik.hashes": {"mine": "tests.hashing.test_address_hash:sha512"}}),
        pytest.raises(WrongFormat, match="'mine' does not match the cluster's"),
    ):
        born(data)
