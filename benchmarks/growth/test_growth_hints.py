"""Costs of hints for the elements of one collection, whose digests begin alike."""

from __future__ import annotations

import time
from array import array
from itertools import accumulate, pairwise
from pathlib import Path

from benchmarks.growth.conftest import Growth
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.ids import NodeId
from sadik.kernels import digest, typed
from sadik.node.repair.hints.store import HintStore
from sadik.storage.log_engine import LogEngine

FEW, MANY = 10_000, 160_000
BATCH = 500
OWNER = NodeId("n3")
US = 1e6


def opened(directory: str) -> tuple[LogEngine, HintStore]:
    clock = SystemClock()
    engine = LogEngine.open(
        directory, files=SystemFiles(), clock=clock, entropy=SystemEntropy(), partitions=65536
    )
    return engine, HintStore(engine, clock, bytes_max=1 << 30, age_ms=1 << 40)


def add(hints: HintStore, first: int, stop: int) -> None:
    """Keep hints for some fields of one hash."""
    key = digest.address_name(b"0", b"hash")
    names = [key + bytes((typed.HASH,)) + b"%d" % field for field in range(first, stop)]
    digests = b"".join(digest.digest(key)[:8] + digest.digest(name)[:8] for name in names)
    lengths = array("q", map(len, names))
    starts = array("q", accumulate(lengths, initial=0))
    hints.add_keys(OWNER, len(names), digests, b"".join(names), starts, lengths)


def deliver(hints: HintStore) -> None:
    after: bytes | None = b""
    while after is not None:
        page = hints.take(OWNER, after, 256, 1 << 20)
        hints.delivered(page.hints)
        after = page.after


def test_hints_for_fields_of_one_hash(tmp_path: Path, growth: Growth) -> None:
    def each_us(count: int) -> dict[str, float]:
        """CPU time for each, step by step."""
        times_s = [time.process_time()]
        engine, hints = opened(str(tmp_path / str(count)))
        for first in range(0, count, BATCH):
            add(hints, first, first + BATCH)
        times_s.append(time.process_time())
        engine.close()
        engine, hints = opened(str(tmp_path / str(count)))
        times_s.append(time.process_time())
        deliver(hints)
        times_s.append(time.process_time())
        engine.close()
        steps = ("kept", "found at the next start", "delivered")
        return {
            step: US * (after_s - before_s) / count
            for step, (before_s, after_s) in zip(steps, pairwise(times_s), strict=True)
        }

    few, many = each_us(FEW), each_us(MANY)
    for step, figure in few.items():
        rows = (f"{FEW:,} fields", figure), (f"{MANY:,} fields", many[step])
        growth(f"hint for a field, {step}, us", *rows, bound=2, least=2)
