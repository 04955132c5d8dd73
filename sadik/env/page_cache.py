"""The operating system's page cache, as seen through memory maps. The simulator substitutes a model."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final, NamedTuple

from sadik.kernels import mapping
from sadik.kernels.buffers import Buffer

BLOCK_BYTES: Final = 4096
WINDOW_BLOCKS: Final = 64
_BEYOND_END_BYTES: Final = 1 << 30
"""No page is cached this far beyond the end of a file, even with huge pages or concurrent appends."""


class ProbeProblem(NamedTuple):
    """The reason why ``PageCache.cached_blocks`` reports every block as cached, and the remedy."""

    cause: str
    advice: str


class PageCache:
    """Queries and fills the page cache. Each view is a slice of ``File.map``."""

    def cached_blocks(self, view: Buffer) -> int:
        """A bit for each of the first ``WINDOW_BLOCKS`` blocks, set if reading it would not wait."""
        return mapping.cached_blocks(view)

    def probe_problem(self, path: str) -> ProbeProblem | None:
        """Test ``cached_blocks`` on a block of a file that cannot be cached. None if it answers correctly.

        A system call filter may forbid ``mincore``. Linux also reports all pages as cached if the process
        neither owns the file nor may write to it.
        """
        try:
            with open(path, "rb", buffering=0) as file:
                status = os.fstat(file.fileno())
                view = memoryview(mapping.map_file(file.fileno(), status.st_size + _BEYOND_END_BYTES))
        except OSError:
            # Compaction may have deleted the file.
            return None
        if not self.cached_blocks(view[-BLOCK_BYTES:]):
            return None
        if status.st_uid != os.geteuid() and not os.access(path, os.W_OK):
            return ProbeProblem(
                f"the node's user neither owns nor may write {path}",
                "Give the data directory to the node's user with chown -R",
            )
        return ProbeProblem(
            "the system call mincore is forbidden or does not work",
            "Allow mincore and restart the node. Under systemd, add SystemCallFilter=mincore to the unit",
        )

    def load(self, views: Iterable[Buffer], waits: bool) -> None:
        """Request views from the disk in parallel. With ``waits``, block until they are read or failed."""
        mapping.load(views, waits)
