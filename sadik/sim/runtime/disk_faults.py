"""Faults of a simulated disk, and the script that triggers them at chosen operations."""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

COUNTED_KINDS: Final = frozenset(
    ("create", "write", "truncate", "sync", "make_directory", "rename", "remove", "sync_directory", "lock")
)
"""The operations that change or sync the disk. They are numbered, and each is a possible crash point."""

KINDS: Final = COUNTED_KINDS | {"open", "read", "map", "size", "names", "free_bytes"}


class CrashPoint(BaseException):
    """The process has died in a disk operation.

    This is no ``Exception``, so the code under test cannot catch it.

    Attributes:
        taken: The number of bytes that the interrupted write still wrote.
    """

    def __init__(self, taken: int = 0) -> None:
        super().__init__("simulated death of the process")
        self.taken = taken


class DiskOperation(NamedTuple):
    """An operation that changed or synced the disk. ``Fault`` lists the kinds."""

    kind: str
    path: str


@dataclass
class Fault:
    """Makes matching operations fail.

    Attributes:
        kind: ``open``, ``create``, ``read``, ``write``, ``truncate``, ``sync``, ``map``, ``size``, ``names``,
            ``make_directory``, ``rename`` (by its source), ``remove``, ``sync_directory``, ``lock`` or
            ``free_bytes``.
        code: The errno raised; 0 raises nothing, which makes sense with ``taken`` and ``loses``.
        path: A pattern (``fnmatch``) for the whole path.
        skip: The number of matching operations that succeed first.
        times: The number of matching operations that fail after those.
        taken: The bytes that a failing ``write`` still writes. With ``code`` 0 this is a short write.
        loses: Whether a ``sync`` drops its data. Reads show the data until the next power cut, and later
            syncs succeed. Linux does this after EIO ("fsyncgate"). With ``code`` 0 the disk lies.
    """

    kind: str
    code: int = errno.EIO
    path: str = "*"
    skip: int = 0
    times: int = 1
    taken: int = 0
    loses: bool = False


class FaultScript:
    """Counts the operations of a disk, and decides which of them fail or crash.

    Attributes:
        counted: The number of counted operations so far.
        on_operation: Called with the kind, path and size of each counted operation.
        on_crash: Called at the instant of a crash.
        on_fault: Called with each fault that strikes.
    """

    def __init__(self) -> None:
        self._trace: list[tuple[str, str]] = []
        self.on_operation: Callable[[str, str, int], None] | None = None
        self.on_crash: Callable[[], None] = lambda: None
        self.on_fault: Callable[[Fault], None] = lambda fault: None
        self._faults: list[Fault] = []
        self._crash_number = -1
        self._crash_taken = 0
        self._dead = False

    @property
    def counted(self) -> int:
        return len(self._trace)

    @property
    def trace(self) -> list[DiskOperation]:
        """The operations counted so far."""
        return [DiskOperation(*entry) for entry in self._trace]

    def inject(self, fault: Fault) -> None:
        if fault.kind not in KINDS:
            raise ValueError(f"cannot inject a failure into the unknown disk operation {fault.kind!r}")
        self._faults.append(fault)

    def clear_faults(self) -> None:
        self._faults.clear()

    def crash_before(self, number: int, taken: int) -> None:
        if number < self.counted:
            raise ValueError(f"disk operation {number} has already run; the next one is {self.counted}")
        self._crash_number, self._crash_taken = number, taken

    def revive(self) -> None:
        """Allow operations again for a new process, and cancel a planned crash."""
        self._crash_number = -1
        self._dead = False

    def check_alive(self) -> None:
        """Raise CrashPoint if the process has crashed, and ``revive`` was not called since."""
        if self._dead:
            raise CrashPoint

    def begin(self, kind: str, path: str, size: int = 0) -> Fault | None:
        """Count an operation, on ``size`` bytes; returns the fault that hits it.

        Raises:
            CrashPoint: The process dies here, or is dead.
        """
        if self._dead:
            raise CrashPoint
        if kind in COUNTED_KINDS:
            if len(self._trace) == self._crash_number:
                self._dead = True
                self.on_crash()
                raise CrashPoint(self._crash_taken if kind == "write" else 0)
            # Plain tuples are cheaper than named ones, and most runs never read them.
            self._trace.append((kind, path))
            if self.on_operation is not None:
                self.on_operation(kind, path, size)
        for fault in self._faults:
            if fault.kind == kind and fault.times > 0 and fnmatchcase(path, fault.path):
                if fault.skip > 0:
                    fault.skip -= 1
                    continue
                fault.times -= 1
                self.on_fault(fault)
                return fault
        return None
