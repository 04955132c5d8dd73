"""Reads the content of a backup, and keeps a node busy while one is made."""

from __future__ import annotations

import threading
from contextlib import ExitStack
from pathlib import Path

from sadik.backup.directory import copies_in
from sadik.backup.merging import Merged
from sadik.backup.originals import opened
from sadik.env.files import SystemFiles
from sadik.kernels import packets
from tests.system.cluster_harness import ClusterNode


def content(directory: Path) -> dict[bytes, bytes]:
    """Every version set of a backup, by its name."""
    version_sets: dict[bytes, bytes] = {}
    with ExitStack() as stack:
        copy_paths = copies_in(SystemFiles(), str(directory))
        engines = [stack.enter_context(opened(f"{copy_path}/log")) for copy_path in copy_paths]
        for _, packet in Merged(engines).packets():
            batch, _, _, _ = packets.decode_sets([packet])
            version_sets |= {batch.name(index): batch.payload(index) for index in range(batch.count)}
    return version_sets


class Writer(threading.Thread):
    """Writes consecutive keys, and counts the acknowledged writes."""

    def __init__(self, node: ClusterNode) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.acknowledged = 0
        self.is_over = False

    def run(self) -> None:
        while not self.is_over:
            first = self.acknowledged
            commands = [(b"SET", b"busy:%d" % number, b"%d" % number) for number in range(first, first + 50)]
            assert self.node.pipeline(commands) == [b"+OK"] * 50
            self.acknowledged += 50
