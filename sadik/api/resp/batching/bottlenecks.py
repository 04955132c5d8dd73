"""Reports hot keys and large commands on the fast path to ``sadik doctor``.

The executor does the same for commands that run in handlers. ``batcher.py`` calls this module only during a
backlog or after a stall, so other batches pay nothing per command.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.load import LoadMonitor, describe_key

_SAMPLES: Final = 32


def note_backlog(runs: resp.Runs, batch: columns.Batch, since_ns: int) -> None:
    """Report a hot key: one that most commands of a batch write, while other clients queue for long."""
    load: LoadMonitor = runs.lanes[0].owner.server.node.load
    if 2 * (load.clock.monotonic_ns() - since_ns) <= load.target_ns:
        return
    sizes = _command_sizes(batch)
    starts = np.flatnonzero(sizes)
    if len(starts) < _SAMPLES:
        return
    sample = {first: batch.name(first) for first in starts[:: len(starts) // _SAMPLES].tolist()}
    ((name, count),) = Counter(sample.values()).most_common(1)
    first = next(first for first in sample if sample[first] == name)
    stop = first + int(sizes[first])
    if 2 * count > len(sample) and any(kind & columns.WRITES for kind in batch.kinds[first:stop]):
        load.note("hot_key", _describe(runs, batch, first, stop)[1])


def note_stall(runs: resp.Runs, batch: columns.Batch, took_us: int) -> None:
    """Report the command that has blocked the event loop, if it makes up most of its batch."""
    load: LoadMonitor = runs.lanes[0].owner.server.node.load
    sizes = _command_sizes(batch)
    first, size = int(sizes.argmax()), int(sizes.max())
    if 2 * size > batch.count and not load.was_frozen():
        name, key_description = _describe(runs, batch, first, first + size)
        load.note("large_command", f"{took_us // 1000} ms by {name} on {key_description}")


def _command_sizes(batch: columns.Batch) -> npt.NDArray[np.int32]:
    """At the first operation of each command, the number of its operations; elsewhere 0."""
    return np.frombuffer(batch.commands, np.int32, batch.count) >> 8


def _describe(runs: resp.Runs, batch: columns.Batch, first: int, stop: int) -> tuple[str, str]:
    """The name of a command, and a description of its first key."""
    ((_, _, words),) = resp.commands_of(batch, first, stop)
    buffer = next(buffer for buffer, end in zip(runs.lanes, runs.stops, strict=True) if first < end)
    return words[0].decode(), describe_key(buffer.owner.session.bucket, words[1])
