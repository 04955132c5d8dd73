"""The files and directories of a simulated disk, which track their unsynced changes.

Each has a visible state, a durable state, and a list of the changes since the last sync. ``lose_power``
returns to the durable state, and applies some of the changes. ``files.py`` adds handles, errors and faults.
"""

from __future__ import annotations

import mmap
import random
import weakref
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, Literal, NamedTuple, TypeAlias

SECTOR_BYTES: Final = 512

Keep = Literal["none", "all", "prefix", "subset"]
"""The unsynced changes that survive a power cut."""
KEEPS: Final[tuple[Keep, ...]] = ("none", "all", "prefix", "subset")


class Write(NamedTuple):
    """A write at an offset. A gap before the offset reads as zeros."""

    offset: int
    data: bytes

    def apply(self, content: bytearray) -> None:
        offset, data = self
        gap = offset - len(content)
        if gap > 0:
            content.extend(bytes(gap))
        content[offset : offset + len(data)] = data


class Truncate(NamedTuple):
    """A change of a file's length. New bytes are zeros."""

    length: int

    def apply(self, content: bytearray) -> None:
        del content[self.length :]
        content.extend(bytes(self.length - len(content)))


@dataclass(eq=False)
class Inode:
    """The content of one file, apart from its name.

    ``content`` is what reads see. Replaying ``unsynced`` on ``durable`` gives the same, unless a sync lost
    something or the medium was damaged. ``spoiled`` are the ranges that cannot be read.
    """

    content: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    unsynced: list[Write | Truncate] = field(default_factory=list)
    spoiled: list[tuple[int, int]] = field(default_factory=list)
    handles: int = 0
    mappings: list[weakref.ref[mmap.mmap]] = field(default_factory=list)

    def write(self, offset: int, data: bytes) -> None:
        """Put bytes at an offset."""
        step = Write(offset, data)
        step.apply(self.content)
        self.unsynced.append(step)
        if self.mappings:
            self._update_mappings(offset, offset + len(data))

    def truncate(self, length: int) -> None:
        """Set the length of the file. New bytes are zeros."""
        step, end = Truncate(length), len(self.content)
        step.apply(self.content)
        self.unsynced.append(step)
        # Beyond the old end a mapping already has zeros, and that part may be huge.
        self._update_mappings(length, end)

    def damage(self, offset: int, data: bytes) -> None:
        """Overwrite bytes in both the visible and the durable content."""
        end = offset + len(data)
        if end > len(self.content):
            raise ValueError(f"cannot damage bytes up to offset {end} in a file of {len(self.content)} bytes")
        self.write(offset, data)
        if reached := data[: max(0, len(self.durable) - offset)]:
            Write(offset, reached).apply(self.durable)

    def sync(self) -> None:
        for step in self.unsynced:
            step.apply(self.durable)
        self.unsynced.clear()

    def lose(self) -> None:
        """Drop the unsynced changes, as a failed sync does. Reads still show them until a power cut."""
        self.unsynced.clear()

    def map(self, length: int) -> memoryview:
        # Anonymous memory: as lazy as a real mapping, so a huge one costs nothing.
        view = mmap.mmap(-1, length)
        self.mappings.append(weakref.ref(view))
        self._update_mappings(0, len(self.content))
        return memoryview(view).toreadonly()

    def release(self) -> None:
        """Close all handles and detach all mappings, because the process has died."""
        self.handles = 0
        self.mappings.clear()

    def lose_power(self, keep: Keep, rng: random.Random) -> None:
        """Return to the durable content, plus the unsynced changes that survive the power cut."""
        steps = _surviving_changes(self.unsynced, keep, rng)
        if keep == "prefix" and len(steps) < len(self.unsynced) and rng.random() < 0.5:
            steps = steps + self._torn_pieces(self.unsynced[len(steps)], keep, rng)
        elif keep == "subset":
            steps = [
                piece
                for step in steps
                for piece in (self._torn_pieces(step, keep, rng) if rng.random() < 0.3 else [step])
            ]
            if self.unsynced and rng.random() < 0.25:
                # The new size reached the medium before the bytes did.
                lost = rng.choice(self.unsynced)
                if isinstance(lost, Write):
                    steps = [*steps, Write(lost.offset + len(lost.data), b"")]
        content, written = bytearray(self.durable), bytearray(b"\1" * len(self.durable))
        for step in steps:
            step.apply(content)
            (Write(step.offset, b"\1" * len(step.data)) if isinstance(step, Write) else step).apply(written)
        if rng.random() < 0.5:
            _fill_holes(content, written, rng)
        self.content, self.durable = content, bytearray(content)
        self.unsynced.clear()

    @staticmethod
    def _torn_pieces(step: Write | Truncate, keep: Keep, rng: random.Random) -> list[Write | Truncate]:
        """Return the parts of a torn write that reach the disk. Sectors are aligned to the file."""
        if isinstance(step, Truncate):
            return [step]
        end = step.offset + len(step.data)
        if keep == "prefix":
            cut = rng.randint(step.offset, end)
            if rng.random() < 0.5:
                cut = max(step.offset, cut - cut % SECTOR_BYTES)
            return [Write(step.offset, step.data[: cut - step.offset])]
        first_edge = step.offset - step.offset % SECTOR_BYTES + SECTOR_BYTES
        edges = [step.offset, *range(first_edge, end, SECTOR_BYTES), end]
        return [
            Write(start, step.data[start - step.offset : stop - step.offset])
            for start, stop in pairwise(edges)
            if rng.random() < 0.5
        ]

    def _update_mappings(self, start: int, stop: int) -> None:
        """Copy a range of the content into the open mappings, with zeros beyond the end of the file."""
        for reference in list(self.mappings):
            view = reference()
            if view is None:
                self.mappings.remove(reference)
            elif start < (end := min(len(view), stop)):
                shown = self.content[start:end]
                view[start:end] = shown if len(shown) == end - start else shown.ljust(end - start, b"\0")


@dataclass(eq=False)
class Directory:
    """A directory's entries, and the creations, renames and removals since its last sync."""

    names: dict[str, Node] = field(default_factory=dict)
    durable: dict[str, Node] = field(default_factory=dict)
    unsynced: list[EntryChange] = field(default_factory=list)

    def change(self, name: str | None, node: Node) -> None:
        """Give ``node`` this name in place of its old one. None removes the entry."""
        step = EntryChange(name, node)
        step.apply(self.names)
        self.unsynced.append(step)

    def sync(self) -> None:
        for step in self.unsynced:
            step.apply(self.durable)
        self.unsynced.clear()

    def lose_power(self, keep: Keep, rng: random.Random) -> None:
        """Return to the durable entries, plus the changes that survive the power cut. Each is atomic."""
        names = dict(self.durable)
        for step in _surviving_changes(self.unsynced, keep, rng):
            step.apply(names)
        self.names, self.durable = names, dict(names)
        self.unsynced.clear()


Node: TypeAlias = Inode | Directory


class EntryChange(NamedTuple):
    """The creation, rename or removal of one directory entry."""

    name: str | None
    node: Node

    def apply(self, names: dict[str, Node]) -> None:
        # Find the old name by the inode, because a power cut may have lost an earlier rename.
        for old in [name for name, node in names.items() if node is self.node]:
            del names[old]
        if self.name is not None:
            names[self.name] = self.node


def _surviving_changes[Change](steps: Sequence[Change], keep: Keep, rng: random.Random) -> list[Change]:
    match keep:
        case "none":
            return []
        case "all":
            return list(steps)
        case "prefix":
            return list(steps[: rng.randint(0, len(steps))])
        case "subset":
            return [step for step in steps if rng.random() < 0.5]


def _fill_holes(content: bytearray, written: bytearray, rng: random.Random) -> None:
    """Put garbage where the file grew over bytes that never reached the medium."""
    start = written.find(0)
    while start >= 0:
        stop = written.find(1, start)
        stop = len(written) if stop < 0 else stop
        content[start:stop] = rng.randbytes(stop - start)
        start = written.find(0, stop)


def copied(directory: Directory) -> Directory:
    """Copy a directory tree with its durable and unsynced state, but without handles and mappings."""
    return _InodeCopier().directory(directory)


class _InodeCopier:
    """Copies each inode only once, because several tables of a directory refer to it."""

    def __init__(self) -> None:
        self._copies: dict[int, Node] = {}

    def node(self, node: Node) -> Node:
        if id(node) not in self._copies:
            if isinstance(node, Directory):
                return self.directory(node)
            self._copies[id(node)] = Inode(
                bytearray(node.content), bytearray(node.durable), list(node.unsynced), list(node.spoiled)
            )
        return self._copies[id(node)]

    def directory(self, original: Directory) -> Directory:
        copy = self._copies[id(original)] = Directory()
        copy.names = {name: self.node(node) for name, node in original.names.items()}
        copy.durable = {name: self.node(node) for name, node in original.durable.items()}
        copy.unsynced = [EntryChange(step.name, self.node(step.node)) for step in original.unsynced]
        return copy
