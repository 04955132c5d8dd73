"""Adds up the nodes' answers to a restore, and says what was merged and what was left out."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from typing import Final

from sadik.cli.remote import Document
from sadik.plurals import counted
from sadik.shell import quoted, quoted_path

_NAMES_SHOWN: Final = 8


@dataclass
class RestoreCounts:
    """The results of one restore. A record is a key, an element of a collection, or a tombstone.

    Attributes:
        records: All records that were sent.
        keys: Keys that have the backup's values now. None if a node is too old to count them.
        hinted: Records of hints that were merged. They are not in ``keys``, because most are duplicates.
        newer: Keys that were changed or deleted after the backup.
        outdated: Records that the cluster has left out, because it has them or has deleted them.
        hidden: Records that were written before a flush of their bucket, which is in ``flushed``.
        kept: Keys of strongly consistent buckets that the cluster has with another value.
        refused: Records that the cluster has not taken, for ``reasons``.
    """

    records: int = 0
    keys: int | None = 0
    hinted: int = 0
    newer: int = 0
    outdated: int = 0
    hidden: int = 0
    flushed: list[str] = field(default_factory=list)
    kept: int = 0
    refused: int = 0
    reasons: list[str] = field(default_factory=list)

    def add(self, answer: Document, *, is_hinted: bool) -> None:
        """Count the answer to one packet."""
        outdated = answer.get("outdated", 0)
        self.records += answer["keys"]
        self.outdated += outdated
        self.hidden += answer["hidden"]
        self.kept += answer.get("kept", 0)
        self.refused += answer["refused"]
        self.flushed = [*dict.fromkeys([*self.flushed, *answer.get("flushed", ())])][:_NAMES_SHOWN]
        self.reasons = [*dict.fromkeys([*self.reasons, *answer["reasons"]])][:_NAMES_SHOWN]
        if is_hinted:
            self.hinted += answer["keys"] - outdated - answer["hidden"] - answer["refused"]
        else:
            self.keys = self.keys + answer["live"] if self.keys is not None and "live" in answer else None
            self.newer += answer.get("newer", 0)

    def refuse(self, records: int, *reasons: str) -> None:
        """Count records that could not be sent."""
        self.records += records
        self.refused += records
        self.reasons = [*dict.fromkeys([*self.reasons, *reasons])][:_NAMES_SHOWN]

    def document(self) -> Document:
        return asdict(self)

    def summary(self) -> str:
        if self.keys is None:
            merged = self.records - self.outdated - self.hidden - self.kept - self.refused
            return f"{counted(merged, 'record')} merged"
        hinted = f" and {counted(self.hinted, 'hinted write')}" if self.hinted else ""
        return f"{counted(self.keys, 'key')}{hinted} merged"

    def left_out(self, directory: str, buckets: Iterable[bytes]) -> Iterator[str]:
        """Describe the data that the cluster has not taken on purpose, and the command that overrides it.

        Args:
            directory, buckets: The backup, and the names of its buckets.
        """
        if self.hidden:
            yield (
                f"{counted(self.hidden, 'record')} left out: they were written before a flush of their bucket"
            )
        if self.newer:
            yield f"{counted(self.newer, 'key')} changed or deleted after the backup: the later write wins"
        if self.outdated:
            yield (
                f"{counted(self.outdated, 'old record')} left out: "
                "the cluster already has them or has deleted them. If they were lost, use --all"
            )
        if self.kept:
            yield f"strongly consistent buckets keep their current values of {counted(self.kept, 'key')}"
        if self.hidden or self.newer or self.outdated or self.kept:
            yield "to undo later changes, import the backup's keys as new writes:"
            # A node reports names as text, in which bytes that are not UTF-8 are replaced.
            flushed = [name for name in buckets if name.decode(errors="replace") in self.flushed]
            for bucket in flushed or [b"BUCKET"]:
                yield f"  sadik import {quoted_path(directory)} --from-bucket {quoted(bucket)}"
