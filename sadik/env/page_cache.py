"""The operating system's page cache, as seen through memory maps. The simulator substitutes a model."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sadik.kernels import mapping
from sadik.kernels.buffers import Buffer

BLOCK_BYTES: Final = 4096
WINDOW_BLOCKS: Final = 64


class PageCache:
    """Queries and fills the page cache. Each view is a slice of ``File.map``."""

    def cached_blocks(self, view: Buffer) -> int:
        """A bit for each of the first ``WINDOW_BLOCKS`` blocks, set if reading it would not wait."""
        return mapping.cached_blocks(view)

    def load(self, views: Iterable[Buffer], waits: bool) -> None:
        """Request views from the disk in parallel. With ``waits``, block until they are read or failed."""
        mapping.load(views, waits)
