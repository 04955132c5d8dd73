"""The identity record: the permanent metadata of a data directory, which every start verifies.

A node must not start on the directory of another cluster or another node, nor with another partition count or
hash function. Records would be unreachable or, worse, the node would take foreign records for its own. To
*found* a cluster is to create a new one, with this node as its first member.

The engine's directory has a copy of the record. If one of the two is lost, the next start restores it, or
reports the loss.

The record is the JSON file ``BIRTH``, so its field names must not change. Its ``hash`` field also encodes the
cluster's slot default and features, because versions that do not know a label refuse to start on it.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence
from contextlib import closing, suppress

import msgspec

from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.decoding import DECODE_ERRORS
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.env.files import Files
from sadik.errors import CorruptRecord, InvalidRequest, StorageFull, WrongFormat
from sadik.hashing.address_hash import DEFAULT, DEFAULT_LABEL, address_hash, hash_with, name_in
from sadik.hashing.digest import BLAKE3
from sadik.ids import NodeId, node_of
from sadik.members.bootstrap import NodeInfo, away_ms, chosen_placement
from sadik.parts import INSTALLED, Parts
from sadik.shell import quoted
from sadik.storage.engine import Engine
from sadik.storage.log_files import DISK_FULL_ERRNOS
from sadik.storage.segment_file import replace_file

log = logging.getLogger("sadik.birth")


FORMAT = 1
CLUSTER_PREFIX = b"cluster:"
"""The name prefix of the system values that hold members and layout."""
FILE_NAME = "BIRTH"
FROM_BACKUP = "FROM-BACKUP"
"""This file marks a directory from a backup, which may lack election promises that its node made later."""
_SLOTS = "+slots"
HASH = DEFAULT_LABEL
HASH_WITH_SLOTS = HASH + _SLOTS
"""The hash label of a cluster whose numbered databases start with the property ``slots``.

Versions without slots do not know this label, so they reject the cluster and its directories.
"""
_FEATURES = "+features="
ALL_FEATURES = (
    "access",
    "backups",
    "caches",
    "collections",
    "conversions",
    "events",
    "strong-consistency",
    "transactions",
)
"""The features of ``sadik-node``. Any other set is appended to the hash label, so old versions reject it."""
_IGNORED_PREFIXES = (FILE_NAME, "LOCK", "lost+found", ".DS_Store")
"""An empty directory may have files whose names begin with these; systems put the last two there."""


class _DamagedRecord(WrongFormat):
    """A record that its twin may replace. One of a newer format is not damaged, and must stay untouched."""


class IdentityRecord(msgspec.Struct, frozen=True):
    """The metadata of a data directory. Only ``is_copied`` ever changes, once.

    Attributes:
        cluster_id: 32 random hex digits, drawn when the cluster was founded.
        partitions: Q, the number of partitions of the ring; a power of two.
        hash: The label of the key hash function, then ``+slots`` if ``has_slots``, then the ``features``.
        directory: 16 random hex digits, which distinguish this directory from any other of the same node.
        founder: The cluster was founded here, so this node creates its first layout.
        await_layout: The first layout has no nodes until the first commit, even after a restart.
        is_copied: The engine's directory exists, and has a copy of this record.
    """

    format: int
    cluster_id: str
    cluster: str
    node_id: str
    partitions: int
    hash: str
    engine: str
    created_ms: int
    directory: str = ""
    founder: bool = True
    await_layout: bool = False
    is_copied: bool = False

    @property
    def has_slots(self) -> bool:
        """Whether the numbered databases begin with the property ``slots``."""
        return self.hash.partition(_FEATURES)[0].endswith(_SLOTS)

    @property
    def hash_label(self) -> str:
        """``AddressHash.label`` of the cluster's hash."""
        return self.hash.partition(_FEATURES)[0].removesuffix(_SLOTS)

    @property
    def features(self) -> Sequence[str]:
        """The features of the cluster's founder, which every node must have."""
        _, is_listed, names = self.hash.partition(_FEATURES)
        return tuple(filter(None, names.split(","))) if is_listed else ALL_FEATURES

    @property
    def directory_id(self) -> int:
        """``directory`` as a uint64. A record without one uses a digest of its cluster, node and time."""
        if self.directory:
            return int(self.directory, 16)
        identity_text = f"{self.cluster_id} {self.node_id} {self.created_ms}"
        return int.from_bytes(BLAKE3.digest(identity_text.encode())[:8], "big")

    def for_handshake(self, actor: int) -> Identity:
        """The identity with which one run of the node introduces itself in handshakes."""
        node, hash_name = NodeId(self.node_id), name_in(self.hash_label)
        return Identity(self.cluster, self.cluster_id, node, actor, self.directory_id, hash_name)

    def for_membership(self, config: NodeConfig, actor: int) -> NodeInfo:
        """The description of this node for gossip. ``actor`` is the ID in the dots of this run."""
        return NodeInfo(
            cluster=self.cluster,
            cluster_id=self.cluster_id,
            node=NodeId(self.node_id),
            directory=self.directory_id,
            actor=actor,
            founder=self.founder,
            await_layout=self.await_layout,
            partitions=self.partitions,
            hash=self.hash,
            host=config.host_label or self.node_id,
            zone=config.zone,
            capacity=config.peers.capacity,
            shared=config.shared,
            placement=chosen_placement(config),
            placements=config.parts.placements,
        )


def read_or_create(
    files: Files,
    config: NodeConfig,
    clock: Clock,
    entropy: Entropy,
    features: Sequence[str] = ALL_FEATURES,
    fresh: IdentityRecord | None = None,
) -> IdentityRecord:
    """Read the identity record of a node's data directory. In an empty one, found a cluster of one node.

    Args:
        fresh: The record for an empty directory, instead of founding a cluster.
    Raises:
        WrongFormat: As ``read``.
        StorageFull: There is no disk space for the record of an empty directory.
    """
    record = read(
        files,
        config.data_directory,
        cluster=config.cluster,
        node_id=config.member,
        partitions=config.partitions,
        engine=config.storage.engine,
        hash=config.hash,
        parts=config.parts,
        features=features,
    )
    if record is None:
        record = fresh or new_record_for(config, clock, entropy, features)
        write(files, config.data_directory, record)
    return record


def read(
    files: Files,
    directory: str,
    *,
    cluster: str | None,
    node_id: str | None,
    partitions: int | None,
    engine: str,
    hash: str | None = None,
    parts: Parts = INSTALLED,
    features: Sequence[str] = ALL_FEATURES,
) -> IdentityRecord | None:
    """Read and verify a directory's identity record; None if the directory is empty.

    A missing or damaged record is first restored from its copy, so this may write.

    Arguments that are None accept any value in the record. All others must match it.

    Raises:
        WrongFormat: A newer format, a directory that is not Sadik's, or an argument that does not match.
    """
    record = _read_either(files, directory, parts)
    if record is None:
        foreign = [name for name in files.names(directory) if not name.startswith(_IGNORED_PREFIXES)]
        nodes = sorted(name for name in foreign if files.exists(f"{directory}/{name}/{FILE_NAME}"))
        if nodes:
            raise WrongFormat(
                f"{directory} holds the data directories of nodes: {', '.join(nodes[:3])}. Start one of "
                f"them with --data {quoted(f'{directory}/{nodes[0]}')}, or a whole demo cluster with `sadik "
                f"demo --data {quoted(directory)}`"
            )
        if foreign:
            raise WrongFormat(
                f"{directory} is not empty and has no {FILE_NAME} file: not a Sadik data directory"
            )
        return None
    _check_features(record, features, directory)
    _check_engine(files, directory, record)
    # ``node_of`` strips the process number from the ID of a multi-process node's further processes.
    if node_id is None and node_of(record.node_id) != record.node_id:
        raise WrongFormat(
            f"{directory} belongs to one process of node {node_of(record.node_id)}: pass its parent "
            "directory as --data"
        )
    for option, wanted, actual in (
        ("cluster", cluster, record.cluster),
        ("node-id", node_id, record.node_id),
        ("partitions", partitions, record.partitions),
        ("engine", engine, record.engine),
        ("hash", hash, name_in(record.hash_label)),
    ):
        if wanted is not None and wanted != actual:
            raise WrongFormat(
                f"{directory} was created with {option} {actual!r}; it cannot be started with {wanted!r}"
            )
    _check_hash(record, parts, f"{directory} cannot be used: it was created with")
    return record


def _check_features(record: IdentityRecord, features: Sequence[str], subject: str) -> None:
    """Raise WrongFormat unless the features match. An extra one would send messages that no peer serves."""
    if missing := sorted({*record.features} - {*features}):
        raise WrongFormat(f"{subject} needs features that this node lacks: {', '.join(missing)}")
    if extra := sorted({*features} - {*record.features}):
        raise WrongFormat(f"{subject} was created without features that this node has: {', '.join(extra)}")


def _check_hash(record: IdentityRecord, parts: Parts, subject: str) -> None:
    """Raise WrongFormat unless the hash of a record is installed."""
    try:
        hash_with(record.hash_label, parts.hashes)
    except InvalidRequest as error:
        raise WrongFormat(f"{subject} hash {name_in(record.hash_label)!r}: {error}") from error


def _read_either(files: Files, directory: str, parts: Parts) -> IdentityRecord | None:
    """Read the record, or restore it from its copy if it is missing or damaged; None if neither exists.

    Raises ``WrongFormat`` if the record is damaged and has no copy, or has a newer format.
    """
    path = f"{directory}/{FILE_NAME}"
    if not files.exists(path):
        damage = None
    else:
        try:
            return _read(files, path)
        except _DamagedRecord as error:
            damage = error
    # Each engine has a directory of its name.
    copy = next(filter(None, (_read_copy(files, directory, name) for name in parts.engines.names())), None)
    if copy is not None:
        log.warning("%s is missing or damaged; restoring it from its copy", path)
        write(files, directory, copy)
    elif damage is not None:
        raise damage
    return copy


def _read_copy(files: Files, directory: str, engine: str) -> IdentityRecord | None:
    """Read the copy in the engine's directory; None if it is missing or damaged."""
    path = f"{directory}/{engine}/{FILE_NAME}"
    with suppress(_DamagedRecord):
        return _read(files, path) if files.exists(path) else None
    return None


def _check_engine(files: Files, directory: str, record: IdentityRecord) -> None:
    """Refuse a data directory whose engine directory is missing, or belongs to another node."""
    path = f"{directory}/{record.engine}"
    copy = _read_copy(files, directory, record.engine)
    if copy is not None and copy.directory_id != record.directory_id:
        raise WrongFormat(
            f"{path} belongs to a different data directory (node {copy.node_id!r}): restore the original"
        )
    parent, _, last_name = directory.rstrip("/").rpartition("/")
    if last_name == record.engine and parent and files.exists(f"{parent}/{FILE_NAME}"):
        raise WrongFormat(f"{directory} is a subdirectory of a node's data directory: use --data {parent}")
    if record.is_copied and not (files.exists(path) and set(files.names(path)) - {"LOCK"}):
        raise WrongFormat(
            f"{path} is missing or empty, but it held this node's data. Restore it from a backup. Or, if "
            f"other nodes have the data, move {directory} away and start with --node-id {record.node_id} and "
            "a seed node to rebuild from the replicas"
        )


def copy_identity_to_engine_directory(files: Files, directory: str, record: IdentityRecord) -> None:
    """Copy the record into the engine's directory, if there is one. On a full disk, a later start does it."""
    path = f"{directory}/{record.engine}"
    if not files.exists(path) or (record.is_copied and _read_copy(files, directory, record.engine)):
        return
    record = msgspec.structs.replace(record, is_copied=True)
    # The copy comes first, so that ``is_copied`` in the main record always implies that the copy was written.
    with suppress(StorageFull):
        write(files, path, record)
        write(files, directory, record)


def new_record(
    *,
    cluster: str | None,
    node_id: str | None,
    partitions: int | None,
    engine: str,
    clock: Clock,
    entropy: Entropy,
    await_layout: bool = False,
    slots: bool = False,
    hash: str | None = None,
    parts: Parts = INSTALLED,
    features: Sequence[str] = ALL_FEATURES,
) -> IdentityRecord:
    """Make the identity record of a node that founds a cluster. None stands for a default."""
    listed = "" if {*features} == {*ALL_FEATURES} else _FEATURES + ",".join(sorted(features))
    return IdentityRecord(
        format=FORMAT,
        cluster_id=entropy.random_bytes(16).hex(),
        cluster=cluster or "sadik",
        node_id=node_id or f"node-{entropy.random_bytes(4).hex()}",
        partitions=partitions or 1024,
        hash=address_hash(hash or DEFAULT, parts.hashes).label + (_SLOTS if slots else "") + listed,
        engine=engine,
        created_ms=clock.wall_ms(),
        directory=f"{random_uint64(entropy):016x}",
        await_layout=await_layout,
    )


def new_record_for(
    config: NodeConfig, clock: Clock, entropy: Entropy, features: Sequence[str] = ALL_FEATURES
) -> IdentityRecord:
    """Call ``new_record`` with the options of a node."""
    return new_record(
        cluster=config.cluster,
        node_id=config.member,
        partitions=config.partitions,
        engine=config.storage.engine,
        clock=clock,
        entropy=entropy,
        await_layout=config.await_layout,
        slots=not config.without_slots,
        hash=config.hash,
        parts=config.parts,
        features=features,
    )


def joined(
    record: IdentityRecord,
    *,
    cluster: str,
    cluster_id: str,
    partitions: int,
    hash: str,
    wanted_cluster: str | None,
    wanted_partitions: int | None,
    wanted_hash: str | None = None,
    parts: Parts = INSTALLED,
    features: Sequence[str] = ALL_FEATURES,
) -> IdentityRecord:
    """Build the identity record of a node that joins the cluster of its seeds.

    Args:
        record: The result of ``new_record``, not written yet.
        wanted_cluster, wanted_partitions, wanted_hash: The operator's settings; None if not set.
    Raises:
        WrongFormat: The cluster differs from the operator's settings, or its hash is not installed.
    """
    record = msgspec.structs.replace(
        record, cluster=cluster, cluster_id=cluster_id, partitions=partitions, hash=hash, founder=False
    )
    for option, wanted, actual in (
        ("name", wanted_cluster, cluster),
        ("partitions", wanted_partitions, partitions),
        ("hash", wanted_hash, name_in(record.hash_label)),
    ):
        if wanted is not None and wanted != actual:
            raise WrongFormat(
                f"cannot join with {option} {wanted!r}: the seeds' cluster has {option} {actual!r}"
            )
    check_partitions(partitions)
    _check_features(record, features, "the cluster of the seeds")
    _check_hash(record, parts, "this node cannot join the cluster of the seeds: it has")
    return record


def check_absence(away_ms: int, horizon_ms: int, directory: str) -> None:
    """Reject a node that was down for longer than tombstones last, because it would resurrect deleted data.

    Args:
        away_ms: How long it was down while other nodes may have been running (``members.bootstrap.away_ms``).
    Raises:
        WrongFormat: It was down for longer than ``horizon_ms``. Nothing was changed.
    """
    if away_ms > horizon_ms:
        away_h, horizon_h = away_ms // 3_600_000, horizon_ms // 3_600_000
        raise WrongFormat(
            f"this node was away for {away_h} hours, but tombstones are kept for only {horizon_h}, so "
            f"starting it could resurrect deleted data. Rejoin on an empty directory: move {directory} away "
            "and start with a seed node. If the whole cluster was down during that time, no tombstones were "
            f"purged: start every node with --horizon-ms {away_h + 24}h"
        )


def read_versioned[Record](files: Files, path: str, kind: type[Record], format_max: int) -> Record:
    """Read a JSON file with a field ``format``. Raises WrongFormat for a newer one, or a decoding error."""
    with closing(files.open(path)) as file:
        data = file.read_at(file.size(), 0)
    number = msgspec.json.decode(data, type=dict[str, object]).get("format")
    if isinstance(number, int) and number > format_max:
        raise WrongFormat(
            f"{path} has format {number}; this Sadik version reads up to {format_max}. Nothing was changed"
        )
    return msgspec.json.decode(data, type=kind)


def _read(files: Files, path: str) -> IdentityRecord:
    try:
        record = read_versioned(files, path, IdentityRecord, FORMAT)
        check_partitions(record.partitions)
    except (*DECODE_ERRORS, InvalidRequest) as error:
        raise _DamagedRecord(f"{path} cannot be read: {error}") from error
    if record.directory and not re.fullmatch("[0-9a-f]{16}", record.directory):
        raise _DamagedRecord(f"{path} cannot be read: directory is {record.directory!r}, not 16 hex digits")
    return record


def check_partitions(partitions: int) -> None:
    """Raise ``InvalidRequest`` unless Q is a power of two, 1 to 16384."""
    if not 1 <= partitions <= 16384 or partitions & (partitions - 1):
        raise InvalidRequest(f"partitions must be a power of two between 1 and 16384, not {partitions}")


def encode(record: IdentityRecord) -> bytes:
    """The content of the record's file."""
    return msgspec.json.format(msgspec.json.encode(record), indent=2) + b"\n"


def write(files: Files, directory: str, record: IdentityRecord) -> None:
    """Write the record into a directory, durably. Raises StorageFull, OSError."""
    data = encode(record)
    try:
        replace_file(files, directory, FILE_NAME, data)
    except OSError as error:
        if error.errno in DISK_FULL_ERRNOS:
            raise StorageFull(f"no disk space for {directory}/{FILE_NAME}: {error}") from error
        raise


def stored_cluster_state(engine: Engine) -> dict[str, bytes]:
    """Stored state of members and layout, by name. Raises CorruptRecord."""
    return {
        name[len(CLUSTER_PREFIX) :].decode(errors="replace"): value
        for name, value in engine.system_items()
        if name.startswith(CLUSTER_PREFIX)
    }


def check_stored_state(engine: Engine, identity: IdentityRecord, clock: Clock, config: NodeConfig) -> None:
    """Reject a directory that was unused for longer than tombstones last, or whose state is unreadable."""
    try:
        stored = stored_cluster_state(engine)
    except CorruptRecord as error:
        directory = config.data_directory
        raise CorruptRecord(
            f"{directory}: {error} (members, layout, buckets), so the node cannot start. Try again, because "
            "the disk error may be temporary. If that does not help and other nodes have its data, move "
            f"{directory} away and start with --node-id {identity.node_id} and a seed node to rebuild from "
            f"the replicas. Otherwise restore {directory} from a backup, or start once with --accept-loss"
        ) from error
    away = away_ms(stored, NodeId(identity.node_id), clock.wall_ms())
    if not config.storage.accept_old_copy:
        check_absence(away, config.limits.horizon_ms, config.data_directory)
