"""Copies a point-in-time view of any engine into a log, while the engine accepts writes.

This gives all backups the log's format, whatever the engine (``features/backups/engine_copy.py``). The copy
scans the records in the order of their digests, and uses copy-on-write: a write to a key that the scan has
not reached yet first copies the old record, and the scan then skips that key.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from sadik.errors import CorruptRecord, SadikError
from sadik.storage.checkpoint import CheckpointFile
from sadik.storage.engine import Entry
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import Manifest
from sadik.storage.record_engine import LAST_DIGEST, RecordEngine

_PAGE_RECORDS: Final = 256
_PAGE_BYTES: Final = 1 << 20


class LogCopy:
    """A copy of the present state of ``source``. Call ``step`` until it returns 0, then ``finish``.

    Args:
        target: An empty log.
    Raises:
        StorageError: The system values cannot be copied.
    """

    def __init__(self, source: RecordEngine, target: LogEngine) -> None:
        self._source, self._target = source, target
        self._copied_up_to = b""
        self._changed: set[bytes] = set()
        self._error: SadikError | None = None
        for name, value in source.system_items():
            target.system_put(name, value)
        source.change_watchers.append(self._copy_before_write)

    def step(self) -> int:
        """Copy the next page. Returns its bytes, or 0 when all is copied. Raises StorageError."""
        if self._error is not None:
            raise self._error
        page = self._source.scan(self._copied_up_to, LAST_DIGEST, _PAGE_RECORDS, _PAGE_BYTES)
        self._store(entry for entry in page if entry.digest not in self._changed)
        if page:
            self._copied_up_to = page[-1].digest
        return sum(len(entry.digest) + len(entry.name) + len(entry.value or b"") for entry in page)

    def detach(self) -> None:
        """Stop following the writes of the source. A second call does nothing."""
        with suppress(ValueError):
            self._source.change_watchers.remove(self._copy_before_write)
        self._changed.clear()

    def finish(self) -> tuple[Manifest, list[CheckpointFile]]:
        """Make the log durable, and list its files. After ``detach`` this may run on another thread.

        Raises:
            StorageError, OSError: The disk fails.
        """
        checkpoint = self._target.checkpoint()
        while not checkpoint.is_durable:
            self._target.sync()
        return checkpoint.manifest(), checkpoint.files()

    def _copy_before_write(self, digests: Sequence[bytes]) -> None:
        ahead = sorted(
            {digest for digest in digests if digest > self._copied_up_to and digest not in self._changed}
        )
        if not ahead or self._error is not None:
            return
        self._changed.update(ahead)
        try:
            self._store(self._source.entries_with_garbage(ahead))
        except SadikError as error:
            # Fail the copy at its next step, and let the client's write continue.
            self._error = error

    def _store(self, entries: Iterable[Entry]) -> None:
        unflagged: defaultdict[int, list[tuple[bytes, bytes, bytes]]] = defaultdict(list)
        for digest, space, flags, name, value in entries:
            if value is None:
                raise CorruptRecord(f"cannot read record {digest.hex()}")
            if flags:
                self._target.put(digest, name, value, space, flags)
            else:
                unflagged[space].append((digest, name, value))
        for space, items in unflagged.items():
            self._target.put_many(items, space)
