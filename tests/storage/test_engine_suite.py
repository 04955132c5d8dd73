"""The conformance suite catches faulty engines, and an entry point that is not an engine is refused."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from sadik.errors import InvalidRequest
from sadik.storage.installed import EngineSetup, open_installed
from sadik.testing import EngineSuite
from sadik.testing.suites.engine import Rule
from sadik.testing.suites.rules import BrokenRule
from tests.installed import installed

CATCHES = {
    "Unordered": (Rule.WALK, "test_scan_gives_keys_in_order_between_its_bounds"),
    "WithoutLast": (Rule.WALK, "test_scan_starts_at_the_very_first_and_ends_at_the_very_last"),
    "EmptyIsAbsent": (Rule.WRITE, "test_scan_of_a_space_gives_its_own_keys"),
    "NeverRemoves": (Rule.WRITE, "test_removed_key_is_absent_and_can_come_back"),
    "OneByOne": (Rule.ATOMIC, "test_write_that_the_disk_refuses_counts_whole_or_not_at_all"),
    "CommitsAtClose": (Rule.SURVIVES, "test_death_of_the_process_loses_nothing_that_was_handed_over"),
    "FlushesByConnection": (Rule.FLUSH, "test_sync_runs_on_another_thread_while_writes_go_on"),
    "BesideItsDirectory": (Rule.CONNECT, "test_all_data_lies_in_the_engines_directory"),
    "HidesAMethod": (Rule.INHERITED, "test_engine_leaves_the_names_of_its_base_class_alone"),
}


@pytest.fixture(autouse=True, scope="module")
def _guests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    points = {name.lower(): f"tests.storage.wrong_engines:{name}" for name in (*CATCHES, "WithoutFlush")}
    points |= {"hints": "sadik.storage:LogEngine", "function": "os:getcwd"}
    with installed(tmp_path_factory.mktemp("guests"), {"sadik.engines": points}):
        yield


@pytest.mark.parametrize("wrong", CATCHES)
def test_wrong_engine_fails(wrong: str, directory: str) -> None:
    suite = type("Suite", (EngineSuite,), {"name": wrong.lower()})()
    rule, claim = CATCHES[wrong]
    test = getattr(suite, claim)
    with ExitStack() as opened:

        def reopen():
            engine = open_installed(EngineSetup(suite.name, directory))
            opened.callback(engine.close)
            return engine

        fixtures = {"engine": reopen, "reopen": lambda: reopen, "directory": lambda: directory}
        arguments = [fixtures[name]() for name in inspect.signature(test).parameters]
        with pytest.raises(BrokenRule) as caught:
            test(*arguments)
        assert "Traceback" not in str(caught.value), "the engine must fail by its mistake"
        assert rule in str(caught.value)


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("withoutflush", "lacks the methods flush"),
        ("function", "is not a subclass of sadik.storage.KeyValueEngine"),
        ("hints", "invalid storage engine name"),
    ],
)
def test_entry_point_that_is_no_engine_is_refused(name: str, words: str, directory: str) -> None:
    with pytest.raises(InvalidRequest, match=words):
        open_installed(EngineSetup(name, directory))
