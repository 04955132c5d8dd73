"""A checkpoint's files hold the data of the moment it was taken, despite later writes and compaction."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from sadik.env.files import SystemFiles
from sadik.errors import StorageFailed
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage.checkpoint import Checkpoint
from sadik.storage.log_engine import LogEngine

SEGMENT_BYTES = 1 << 14


def digest(number: int) -> bytes:
    return number.to_bytes(16, "big")


def churn(engine: LogEngine, model: dict[bytes, bytes], draw: random.Random, count: int) -> None:
    """Write and remove keys of a small set, so that old segments become garbage, and compact."""
    for _ in range(count):
        key = digest(draw.randrange(200))
        if draw.random() < 0.2:
            engine.remove(key)
            model.pop(key, None)
        else:
            model[key] = draw.randbytes(draw.randrange(300))
            engine.put(key, b"name", model[key], 1)
        if draw.random() < 0.1:
            engine.maintain(1 << 16)
        if draw.random() < 0.1:
            engine.sync()


def copied(checkpoint: Checkpoint, target: Path) -> LogEngine:
    """An engine on a copy of the files."""
    target.mkdir(parents=True)
    for name, path, size in checkpoint.files():
        shutil.copyfile(path, target / name)
        assert (target / name).stat().st_size == size
    checkpoint.manifest().write(SystemFiles(), str(target))
    return LogEngine.open(target)


def content(engine: LogEngine) -> dict[bytes, bytes | None]:
    return {entry.digest: entry.value for entry in engine.scan(b"", b"\xff" * 16, 1000)}


@pytest.mark.parametrize("seed", range(8))
def test_copied_files_hold_what_was_stored_at_that_moment(directory: str, seed: int) -> None:
    draw, root = random.Random(seed), Path(directory)
    model: dict[bytes, bytes] = {}
    engine = LogEngine.open(root / "log", segment_bytes_max=SEGMENT_BYTES)
    engine.system_put(b"fact", b"first")
    churn(engine, model, draw, draw.randrange(2000))
    checkpoint, expected = engine.checkpoint(), dict(model)
    engine.system_put(b"fact", b"second")
    # Compaction continues, and without the checkpoint it would have deleted the files.
    churn(engine, model, draw, 2000)
    while not checkpoint.is_durable:
        engine.sync()
    copy = copied(checkpoint, root / "copy")
    assert content(copy) == expected
    assert dict(copy.system_items()) == {b"fact": b"first"}
    assert copy.damages == []
    copy.close()
    assert content(engine) == model
    held = [Path(file.path) for file in checkpoint.files()]
    checkpoint.release()
    checkpoint.release()
    churn(engine, model, draw, 3000)
    for _ in range(100):
        engine.maintain(1 << 20)
        engine.sync()
    assert not any(path.exists() for path in held)
    assert content(engine) == model
    engine.close()


def test_an_engine_without_writes_has_a_checkpoint_too(directory: str) -> None:
    root = Path(directory)
    engine = LogEngine.open(root / "log")
    checkpoint = engine.checkpoint()
    assert checkpoint.is_durable
    copy = copied(checkpoint, root / "copy")
    assert content(copy) == {}
    copy.close()
    engine.close()


def test_checkpoint_is_not_durable_after_a_failed_sync() -> None:
    files = SimFiles(directories=["/data"])
    engine = LogEngine.open("/data/log", files=files)
    engine.put(digest(1), b"name", b"value", 1)
    checkpoint = engine.checkpoint()
    files.inject(Fault("sync"))
    with pytest.raises(StorageFailed):
        engine.sync()
    assert not checkpoint.is_durable
    assert engine.refuses_writes
