"""A log of one segment with known records, for tests that damage its files."""

from __future__ import annotations

from sadik.errors import CorruptRecord
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from tests.storage.log_scenario import DIRECTORY, digest, open_log

FIRST = f"{DIRECTORY}/0000000001.segment"
SNAPSHOT = f"{DIRECTORY}/0000000001.keydir"
COUNT = 12


def value(number: int) -> bytes:
    return b"value %d " % number * 3


def written(files: SimFiles, *, close: bool = True, synced: int = 0) -> None:
    """One segment with old and new records of several keys: keys 0 to 5 are written twice."""
    engine = open_log(files)
    for number in range(COUNT):
        engine.put(digest(number), b"name %d" % number, b"old" if number < 6 else value(number))
        if number < synced:
            engine.sync()
    for number in range(6):
        engine.put(digest(number), b"name %d" % number, value(number))
    if close:
        engine.close()
    else:
        files.kill()


def outcomes(engine: LogEngine) -> list[bytes | type[CorruptRecord] | None]:
    """Return each key's value, or ``CorruptRecord`` if reading it raises that."""
    found: list[bytes | type[CorruptRecord] | None] = []
    for number in range(COUNT):
        try:
            found.append(engine.get(digest(number)))
        except CorruptRecord:
            found.append(CorruptRecord)
    return found


NEWEST = [value(number) for number in range(COUNT)]
