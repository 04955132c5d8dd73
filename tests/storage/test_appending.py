"""Batches are appended completely, even across short writes or when a segment is full."""

from __future__ import annotations

from sadik.kernels import batch as columns
from sadik.storage import LogEngine


def write(engine, values):
    digests = [bytes((number,)) * 16 for number in values]
    batch = columns.Batch.of_sets([(digest, b"name", values[digest[0]]) for digest in digests])
    names = batch.data, batch.name_starts, batch.name_lengths
    sets = batch.sets, batch.set_offsets
    return engine.write_batch(batch.count, batch.digests, *names, *sets, batch.spaces, batch.flags)


def test_batches_survive_short_writes_and_a_segment_rollover(tmp_path) -> None:
    engine = LogEngine.open(tmp_path, segment_bytes_max=4096)
    first = write(engine, {1: b"a"})
    writer = engine._appender._writer
    writer.write_at = lambda data, offset: writer.file.write_at(data[:10], offset)
    assert write(engine, {2: b"b" * 100, 3: b"c" * 100}) == first + 2
    assert write(engine, {4: b"d" * 4000}) == first + 3
    assert engine._appender._writer is not writer
    assert write(engine, {5: b""}) == first + 3
    engine.close()
    engine = LogEngine.open(tmp_path)
    found = engine.read_batch(5, b"".join(bytes((number,)) * 16 for number in range(1, 6)))
    engine.close()
    assert (found.taken, found.data) == (5, b"a" + b"b" * 100 + b"c" * 100 + b"d" * 4000)
