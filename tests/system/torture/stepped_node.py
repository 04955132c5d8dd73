"""``sadik-node`` whose clock, memory usage and links another process can manipulate.

The file that ``VARIABLE`` names holds the clock's offset in milliseconds, the fake memory usage in percent of
the limit, and the delay to each host in microseconds. The machine itself is not changed.
"""

from __future__ import annotations

import asyncio
import mmap
import os
import sys
from collections import deque
from pathlib import Path
from typing import Any, Final

from sadik.env.clock import SystemClock

VARIABLE: Final = "TORTURE_CLOCK"
_CLOCK, _MEMORY, _DELAYS = 0, 1, 2
_FILE_BYTES: Final = 8 * (_DELAYS + 256)


def clock_file(directory: Path) -> Path:
    """The file of the node with this data directory. It outlasts a wiped disk."""
    return directory.with_name(f"{directory.name}.clock")


def set_offset(path: Path, offset_ms: int) -> None:
    _set(path, _CLOCK, offset_ms)


def set_memory(path: Path, share: float) -> None:
    _set(path, _MEMORY, round(100 * share))


def set_delay(path: Path, host: int, delay_ms: float) -> None:
    """Delay the bytes that the node sends to a host of ``network.Network``."""
    _set(path, _DELAYS + host, round(1000 * delay_ms))


def _set(path: Path, index: int, number: int) -> None:
    """The file never shrinks, because the node has it mapped."""
    path.touch()
    with open(path, "r+b") as file:
        file.truncate(_FILE_BYTES)
        os.pwrite(file.fileno(), number.to_bytes(8, sys.byteorder, signed=True), 8 * index)


def _delay_links(numbers: memoryview) -> None:
    """Delay the writes to other nodes, and the close that follows them, without reordering them."""
    from sadik.comms.connection import PLAIN_TRANSPORTS, PeerConnection

    PLAIN_TRANSPORTS.clear()
    waiting: dict[PeerConnection, deque[tuple[Any, tuple[bytes, ...]]]] = {}

    def release(connection: PeerConnection) -> None:
        call, arguments = waiting[connection].popleft()
        if not waiting[connection]:
            del waiting[connection]
        call(connection, *arguments)

    def delayed(call: Any) -> Any:
        def hold(connection: PeerConnection, *data: bytes) -> None:
            parts = connection.peer().split(".")
            delay_us = numbers[_DELAYS + int(parts[2])] if len(parts) == 4 else 0
            if not delay_us and connection not in waiting:
                call(connection, *data)
                return
            waiting.setdefault(connection, deque()).append((call, tuple(map(bytes, data))))
            asyncio.get_running_loop().call_later(delay_us / 1e6, release, connection)

        return hold

    PeerConnection.write, PeerConnection.close = delayed(PeerConnection.write), delayed(PeerConnection.close)


def main() -> int:
    from sadik.api import process
    from sadik.api.memory import MemoryWatch
    from sadik.cli import node

    with open(os.environ[VARIABLE], "rb") as file:
        numbers = memoryview(mmap.mmap(file.fileno(), _FILE_BYTES, prot=mmap.PROT_READ)).cast("q")
    usage_and_limit = MemoryWatch._usage_and_limit

    class SteppedClock(SystemClock):
        def wall_ms(self) -> int:
            return super().wall_ms() + numbers[_CLOCK]

    def fake_usage_and_limit(watch: MemoryWatch) -> tuple[int, int]:
        used, limit = usage_and_limit(watch)
        return numbers[_MEMORY] * limit // 100 or used, limit

    process.SystemClock, MemoryWatch._usage_and_limit = SteppedClock, fake_usage_and_limit
    _delay_links(numbers)
    return node.main()


def prepare(node: Any) -> None:
    """Let a ``ClusterNode`` run this module from its next start on."""
    path = clock_file(node.directory)
    set_offset(path, 0)
    node.wrapper = [*node.wrapper, "env", f"{VARIABLE}={path}"]
    node.module = __name__


if __name__ == "__main__":
    sys.exit(main())
