"""The directory of a backup.

It has a data directory for each node. The file ``BACKUP`` lists them, and is written last.
"""

from __future__ import annotations

import codecs
import errno
import hashlib
import os
from contextlib import suppress
from typing import Annotated, Final
from urllib.parse import quote

import msgspec

from sadik.backup.limits import check_file
from sadik.decoding import DECODE_ERRORS
from sadik.env.files import Files
from sadik.errors import CorruptRecord, DirectoryLocked, WrongFormat
from sadik.features.processes import process_directories
from sadik.members.persistence import ALIVE
from sadik.node import identity
from sadik.node.backup_mark import BACKUP_FILE
from sadik.node.backup_mark import LOGS as LOGS
from sadik.storage.engine import Engine
from sadik.storage.manifest import MANIFEST_FILE
from sadik.storage.segment_file import replace_file

FORMAT: Final = 1
FILE_NAME: Final = BACKUP_FILE


class NodeCopy(msgspec.Struct, frozen=True):
    """The entry of one node in the file ``BACKUP``.

    Attributes:
        directory: The name of the node's directory in the backup.
        manifests: The digest of each log's manifest. A manifest lists all other files of its log.
    """

    node: str
    directory: str
    manifests: dict[str, str]


class BackupRecord(msgspec.Struct, frozen=True):
    """The content of the file ``BACKUP``.

    Attributes:
        began_ms: The Unix time of the start. The backup has every write that was acknowledged before.
        missing: The nodes that were down. The backup lacks the data that only they had.
    """

    format: int
    cluster: str
    cluster_id: str
    began_ms: Annotated[int, msgspec.Meta(ge=0, lt=1 << 47)]
    nodes: list[NodeCopy]
    missing: list[str] = []

    def directories(self, directory: str) -> list[str]:
        """The directories of all processes in the backup at ``directory``."""
        return [f"{directory}/{copy.directory}" for copy in self.nodes]

    def write(self, files: Files, directory: str) -> None:
        """Write the file ``BACKUP``, which marks the backup as finished. Raises OSError."""
        replace_file(files, directory, FILE_NAME, msgspec.json.format(msgspec.json.encode(self)) + b"\n")


def read_record(files: Files, directory: str) -> BackupRecord:
    """The record of a finished backup.

    Raises:
        WrongFormat: The file ``BACKUP`` is missing, damaged or too large, or has a newer format.
        OSError: The file cannot be read.
    """
    path = f"{directory}/{FILE_NAME}"
    if not files.exists(path):
        raise WrongFormat(f"{directory} is not a finished backup: it has no file {FILE_NAME}")
    data = read_file(files, path).removeprefix(codecs.BOM_UTF8)
    try:
        number = msgspec.json.decode(data, type=dict[str, object]).get("format")
        if isinstance(number, int) and number > FORMAT:
            raise WrongFormat(f"{path} has format {number}; this version of Sadik reads only up to {FORMAT}")
        record = msgspec.json.decode(data, type=BackupRecord)
    except DECODE_ERRORS as error:
        raise WrongFormat(f"{path} is damaged: {error}") from None
    if len({copy.node for copy in record.nodes}) < len(record.nodes):
        raise WrongFormat(f"{path} is damaged: it lists a node twice")
    for copy in record.nodes:
        if copy.directory != directory_of(copy.node) or set(copy.manifests) != set(LOGS):
            raise WrongFormat(f"{path} is damaged: the entry of node {copy.node[:100]!r} is invalid")
    return record


def directory_of(node: str) -> str:
    """The name of a node's directory in a backup, which is the node's name in percent-encoding."""
    return quote(node, safe=" ").replace(".", "%2E") if node.startswith(".") else quote(node, safe=" ")


def manifest_digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=16).hexdigest()


def check_manifest(files: Files, directory: str, copy: NodeCopy, log: str) -> str:
    """Compare a log's manifest with its digest in ``BACKUP``. Returns the problem, or "" if none."""
    path = f"{directory}/{copy.directory}/{log}/{MANIFEST_FILE}"
    if not files.exists(path):
        return "it is missing"
    try:
        data = read_file(files, path)
    except WrongFormat as error:
        return str(error).replace(path, "it")
    return "" if manifest_digest(data) == copy.manifests[log] else "it does not belong to this backup"


def read_file(files: Files, path: str) -> bytes:
    """Read a whole file. Raises OSError, and WrongFormat as ``check_file``."""
    check_file(path)
    file = files.open(path)
    try:
        return file.read_at(file.size(), 0)
    finally:
        file.close()


def copies_in(files: Files, directory: str) -> list[str]:
    """The directories of all processes in a backup, or in a node's data directory.

    Raises:
        WrongFormat: The directory is neither of the two.
        OSError: The directory cannot be read.
    """
    if files.exists(f"{directory}/{FILE_NAME}"):
        return read_record(files, directory).directories(directory)
    path = f"{directory}/{identity.FILE_NAME}"
    if not files.exists(path):
        if any(files.exists(f"{directory}/{name}.gz") for name in (FILE_NAME, identity.FILE_NAME)):
            raise WrongFormat(
                f"the files of {directory} are compressed with gzip: unpack them with `gunzip -r`"
            )
        raise WrongFormat(
            f"{directory} is not a finished backup or a data directory: found neither {FILE_NAME} nor "
            f"{identity.FILE_NAME}"
        )
    check_unused(files, directory)
    if b'"engine": "log"' not in read_file(files, path):
        raise WrongFormat(
            f"{directory} does not use the log engine, so its files cannot be read directly: start its node "
            "and use `sadik backup`"
        )
    check_file(f"{directory}/{process_directories.FILE_NAME}")
    record = process_directories.read(files, directory)
    numbers = {1, *process_directories.found_in(files, directory), *(record.directories if record else ())}
    directories = [process_directories.directory_of(directory, number) for number in sorted(numbers)]
    if lost := [path for path in directories if not files.exists(f"{path}/{identity.FILE_NAME}")]:
        raise WrongFormat(f"incomplete data directory: {lost[0]} is missing or empty")
    return directories


def origin_of(files: Files, directory: str, log: Engine) -> tuple[str, int]:
    """The id of the cluster and the Unix time of a backup, or of a data directory with this log.

    A damaged identity record gives no id, and a damaged log gives the time 0.
    """
    if files.exists(f"{directory}/{FILE_NAME}"):
        record = read_record(files, directory)
        return record.cluster_id, record.began_ms
    cluster_id, made_ms = "", 0
    with suppress(*DECODE_ERRORS):
        data = read_file(files, f"{directory}/{identity.FILE_NAME}")
        cluster_id = msgspec.json.decode(data, type=identity.IdentityRecord).cluster_id
    with suppress(CorruptRecord):
        made_ms = int.from_bytes(identity.stored_cluster_state(log).get(ALIVE, b""), "big")
    return cluster_id, made_ms


def check_unused(files: Files, directory: str) -> None:
    """Raise ``DirectoryLocked`` if a running node uses the data directory."""
    paths = (f"{directory}/{name}" for name in ("LOCK", process_directories.LOCK_NAME))
    for path in filter(files.exists, paths):
        try:
            files.lock(path).release()
        except BlockingIOError:
            raise DirectoryLocked(f"{directory} is in use: stop its node first") from None
        except OSError as error:
            # A directory that cannot be written counts as unused.
            if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS):
                raise


def is_empty(files: Files, directory: str) -> bool:
    """Whether a path is free for a backup: absent, or an empty directory. Raises OSError."""
    return not files.exists(directory) or (os.path.isdir(directory) and not files.names(directory))
