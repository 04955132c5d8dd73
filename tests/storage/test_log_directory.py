"""A log's directory: only one of ours, of a version that we know, is opened, and by one process."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import pytest

from sadik.errors import WrongFormat
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from tests.storage.log_story import DIRECTORY, digest, open_log
from tests.storage.small_log import written


def test_newer_formats_are_refused_untouched() -> None:
    files = SimFiles()
    written(files)
    for path, place, data in ((f"{DIRECTORY}/FORMAT", 17, b"4"), (f"{DIRECTORY}/FORMAT", 0, b"x")):
        copy = files.fork()
        copy.damage(path, place, data)
        before = {path: copy.content(path) for path in copy.paths()}
        with pytest.raises(WrongFormat):
            open_log(copy)
        assert {path: copy.content(path) for path in copy.paths()} == before


@pytest.mark.parametrize("directory", ["/n1/log", "n1/log", "n1"])
def test_the_name_of_a_directory_given_relatively_is_durable_too(directory: str) -> None:
    files = SimFiles()
    engine = LogEngine.open(directory, files=files)
    ticket = engine.put(digest(1), b"n", b"v")
    engine.sync()
    assert engine.durable_ticket == ticket
    files.power_cut(random.Random(0), "none")
    assert LogEngine.open(directory, files=files).get(digest(1)) == b"v"


def test_opening_a_directory_of_something_else_takes_nothing_away(tmp_path: Path) -> None:
    (tmp_path / "thesis.tmp").write_text("years of work")
    with suppress(Exception):
        LogEngine.open(str(tmp_path)).close()
    assert (tmp_path / "thesis.tmp").exists()
