"""Opening a log's directory: only Sadik's own, in a known format version, and by one process."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import pytest

from sadik.errors import WrongFormat
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from tests.storage.log_scenario import DIRECTORY, digest, open_log
from tests.storage.small_log import written


def test_newer_formats_are_refused_untouched() -> None:
    files = SimFiles()
    written(files)
    for path, offset, data in ((f"{DIRECTORY}/FORMAT", 17, b"4"), (f"{DIRECTORY}/FORMAT", 0, b"x")):
        copy = files.fork()
        copy.damage(path, offset, data)
        before = {path: copy.content(path) for path in copy.paths()}
        with pytest.raises(WrongFormat):
            open_log(copy)
        assert {path: copy.content(path) for path in copy.paths()} == before


@pytest.mark.parametrize("directory", ["/n1/log", "n1/log", "n1"])
def test_directory_given_by_a_relative_path_is_durable_too(directory: str) -> None:
    files = SimFiles()
    engine = LogEngine.open(directory, files=files)
    ticket = engine.put(digest(1), b"n", b"v")
    engine.sync()
    assert engine.durable_ticket == ticket
    files.power_cut(random.Random(0), "none")
    assert LogEngine.open(directory, files=files).get(digest(1)) == b"v"


def test_opening_a_foreign_directory_deletes_nothing(tmp_path: Path) -> None:
    (tmp_path / "thesis.tmp").write_text("years of work")
    with suppress(Exception):
        LogEngine.open(str(tmp_path)).close()
    assert (tmp_path / "thesis.tmp").exists()
