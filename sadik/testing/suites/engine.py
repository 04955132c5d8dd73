"""The conformance suite of storage engines. An engine's package subclasses ``EngineSuite``.

Records are addressed by a 16-byte *digest*. Each belongs to a numbered *space*, and *retiring* a space drops
all of its records. A write returns a *ticket*, a sequence number that ``durable_ticket`` reaches once the
write is synced. A *step* is an atomic write of a batch, removals and values of the *system table*, which
holds small named values apart from the records.

The file has more than 600 lines, because it is one flat list of claims about one contract.
"""

from __future__ import annotations

import array
import errno
import struct
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Any, ClassVar

import numpy
import pytest

from sadik.env.imports import PYTHON
from sadik.errors import DirectoryLocked, InvalidRequest, StorageFailed
from sadik.kernels import segment
from sadik.storage.engine import ABSENT, NAME_BYTES_MAX, STORED, Engine, Entry, PackedScan
from sadik.storage.installed import EngineSetup, open_installed
from sadik.storage.key_value_engine import KeyValueEngine
from sadik.testing.suites.engine_calls import LAST, digest, in_order, packed, read_batch, walk, write_batch
from sadik.testing.suites.rules import checks

Opener = Callable[[], Engine]
FLAG_DEAD = segment.FLAG_DEAD
_PROLOGUE = """
import os, resource, sys
from sadik.errors import StorageError
from sadik.storage.installed import EngineSetup, open_installed
from sadik.storage.key_value_engine import KeyValueEngine
from sadik.testing.suites.engine_calls import digest, packed
engine = open_installed(EngineSetup(*sys.argv[1:]))
"""


def _command(name: str, directory: str, program: str) -> list[str]:
    """The command line that runs a program with the open engine in the variable ``engine``."""
    return [*PYTHON, "-c", _PROLOGUE + program, name, directory]


def maintain_to_the_end(engine: Engine) -> None:
    for _ in range(1000):
        more = engine.maintain(1 << 20)
        engine.sync()
        if not more:
            return
    raise AssertionError("the engine's background work never finishes")


def good_batch() -> dict[str, Any]:
    return {
        "count": 2,
        "digests": digest(1) + digest(2),
        "names": b"nm",
        "name_starts": struct.pack("<2q", 0, 1),
        "name_lengths": struct.pack("<2q", 1, 1),
        "values": b"vw",
        "value_offsets": struct.pack("<3q", 0, 1, 2),
        "spaces": struct.pack("<2I", 1, 1),
        "flags": bytes(2),
    }


BAD_CALLS: dict[str, Callable[[Engine], object]] = {
    "get": lambda engine: engine.get(bytes(15)),
    "get_many": lambda engine: engine.get_many([digest(1), bytes(17)]),
    "put": lambda engine: engine.put(b"", b"n", b"v"),
    "put with a long name": lambda engine: engine.put(digest(2), b"n" * (NAME_BYTES_MAX + 1), b"v"),
    "put_many": lambda engine: engine.put_many([(digest(2), b"n", b"v"), (bytes(3), b"n", b"v")]),
    "remove": lambda engine: engine.remove(bytes(32)),
    "remove_many": lambda engine: engine.remove_many([digest(1), bytes(17)]),
    "read_batch": lambda engine: engine.read_batch(-1, b""),
    "read_batch of too few bytes": lambda engine: engine.read_batch(2, bytes(31)),
    "scan": lambda engine: engine.scan(b"", LAST, 0),
}


def unpacked(found: PackedScan) -> list[tuple[bytes, bytes, bytes]]:
    """Split a packed scan into rows of (digest, name, value)."""
    rows = []
    lengths = [
        struct.unpack(f"={found.taken}I", column) for column in (found.name_lengths, found.value_lengths)
    ]
    name_at = value_at = 0
    for i, (name, value) in enumerate(zip(*lengths, strict=True)):
        digest = bytes(found.digests[16 * i : 16 * i + 16])
        rows.append(
            (digest, found.names[name_at : name_at + name], found.values[value_at : value_at + value])
        )
        name_at, value_at = name_at + name, value_at + value
    assert (name_at, value_at, len(found.digests)) == (len(found.names), len(found.values), 16 * found.taken)
    return rows


CALLS: dict[str, Callable[[Engine], object]] = {
    "get": lambda engine: engine.get(digest(1)),
    "get_many": lambda engine: engine.get_many([digest(1)]),
    "read_batch": lambda engine: engine.read_batch(1, digest(1)),
    "put": lambda engine: engine.put(digest(1), b"n", b"v"),
    "put_many": lambda engine: engine.put_many([(digest(1), b"n", b"v")]),
    "write_batch": lambda engine: write_batch(engine, [(digest(1), b"n", b"v", 0, 0)]),
    "remove": lambda engine: engine.remove(digest(1)),
    "remove_many": lambda engine: engine.remove_many([digest(1)]),
    "scan": lambda engine: engine.scan(b"", LAST, 1),
    "count": lambda engine: engine.count(0),
    "system_put": lambda engine: engine.system_put(b"s", b"v"),
    "system_items": lambda engine: list(engine.system_items()),
    "declare_spaces": lambda engine: engine.declare_spaces([1]),
    "retire": lambda engine: engine.retire(1),
    "retire_keys": lambda engine: engine.retire_keys(1, [digest(1)]),
    "sync": lambda engine: engine.sync(),
    "sync_begin": lambda engine: engine.sync_begin(),
    "maintain": lambda engine: engine.maintain(1),
    "statistics": lambda engine: engine.statistics(),
}


class Rule(StrEnum):
    """The rules that an engine must follow."""

    CONNECT = "`connect(directory)` opens or creates the store, and keeps all its files in that directory."
    READ = (
        "`read(key)` returns the last value written, which may be empty or large, or `None` for a missing "
        "key."
    )
    WALK = (
        "`walk(first, last)` yields the current key-value pairs from `first` to `last` inclusive, in key "
        "order."
    )
    WRITE = (
        "`write(changes)` stores every value of a mapping, even an empty one, and deletes the keys whose "
        "value is `None`."
    )
    ATOMIC = "`write` is atomic, even if it fails or the process crashes."
    SURVIVES = "A `write` that has returned survives a process crash."
    FLUSH = "`flush()` runs on another thread, concurrently with writes."
    DISCONNECT = "`disconnect()` closes the store, and the next `connect` finds the same data."
    INHERITED = (
        "The inherited public names keep their meaning in `sadik.storage.Engine`, so a subclass does not "
        "reuse them."
    )


class EngineSuite:
    """Tests an installed storage engine. Give a subclass a name that begins with ``Test``.

    The suite kills processes, but cuts no power. So it cannot tell whether ``flush`` reaches the disk.

    Attributes:
        name: The name of the engine's entry point.
        persistent: False for an engine that loses all data when it is closed.
    """

    name: ClassVar[str]
    persistent: ClassVar[bool] = True

    @pytest.fixture
    def directory(self, tmp_path: Path) -> str:
        """The engine's directory, which does not exist yet."""
        return str(tmp_path / "engine")

    @pytest.fixture
    def open_engine(self, directory: str) -> Iterator[Opener]:
        """A function that opens the engine. The engine is closed after the test."""
        with ExitStack() as opened:

            def open_engine() -> Engine:
                engine = open_installed(EngineSetup(self.name, directory))
                opened.callback(engine.close)
                return engine

            yield open_engine

    @pytest.fixture
    def reopen(self, open_engine: Opener) -> Opener:
        """Like ``open_engine``, but skips the test if the engine is not persistent."""
        if not self.persistent:
            pytest.skip("the engine is not persistent")
        return open_engine

    @pytest.fixture
    def engine(self, open_engine: Opener) -> Engine:
        """The engine, open and empty."""
        return open_engine()

    @checks(Rule.INHERITED)
    def test_engine_leaves_the_names_of_its_base_class_alone(self, engine: Engine) -> None:
        """An attribute such as ``entries`` hides a method that a node may call only during a repair."""
        if isinstance(engine, KeyValueEngine):
            inherited = set(dir(KeyValueEngine)) - KeyValueEngine.__abstractmethods__
            assert [name for name in vars(engine) if name in inherited and not name.startswith("_")] == []

    # Reading and writing.

    @checks(Rule.READ, Rule.WALK)
    def test_what_was_never_put_is_absent(self, engine: Engine) -> None:
        assert engine.get(digest(1)) is None
        assert engine.get_many([digest(1), digest(2)]) == [None, None]
        assert read_batch(engine, [digest(1)]) == [(ABSENT, b"")]
        assert read_batch(engine, []) == []
        assert engine.scan(b"", LAST, 10) == []
        assert (engine.count(0), engine.losses) == (0, 0)

    @pytest.mark.parametrize("size", [0, 1, 15, 100, 4096, 70_000, 3_000_000])
    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_value_of_any_size_comes_back(self, engine: Engine, size: int) -> None:
        """An empty value is stored too. Only ``write_batch`` skips empty values."""
        value = bytes(range(256)) * (size // 256) + bytes(size % 256)
        engine.put(digest(1), b"name", value)
        engine.put(digest(2), b"other", b"other")
        assert engine.get(digest(1)) == value
        assert read_batch(engine, [digest(1)]) == [(STORED, value)]
        assert Entry(digest(1), 0, 0, b"name", value) in walk(engine)

    @pytest.mark.parametrize("size", [0, 1, NAME_BYTES_MAX])
    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_name_of_any_legal_size_comes_back(self, engine: Engine, size: int) -> None:
        engine.put(digest(1), b"n" * size, b"value")
        (entry,) = engine.scan(b"", LAST, 2)
        assert (entry.name, entry.value) == (b"n" * size, b"value")

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_value_may_look_like_anything(self, engine: Engine) -> None:
        """A value that looks like the engine's own records comes back unchanged."""
        engine.put(digest(1), b"a", b"first")
        (entry,) = engine.scan(b"", LAST, 1)
        lookalike = b"".join((entry.digest, entry.name, entry.value or b"")) * 3 + b"\0" * 64 + b"\xff" * 64
        engine.put(digest(2), b"b", lookalike)
        assert engine.get_many([digest(1), digest(2)]) == [b"first", lookalike]

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_last_put_wins(self, engine: Engine) -> None:
        for value in (b"one", b"", b"three" * 1000, b"4"):
            engine.put(digest(1), b"n", value)
            assert engine.get(digest(1)) == value
        assert len(walk(engine)) == 1

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_batch_takes_effect_in_order_and_skips_empty_values(self, engine: Engine) -> None:
        """The reads of a batch appear in it as empty values."""
        engine.put(digest(3), b"c", b"kept")
        ticket = write_batch(
            engine,
            [
                (digest(1), b"a", b"first", 1, 0),
                (digest(2), b"b", b"other", 2, FLAG_DEAD),
                (digest(3), b"x", b"", 1, 0),
                (digest(1), b"A", b"second", 3, 0),
            ],
        )
        assert ticket > 0
        assert engine.get_many([digest(1), digest(2), digest(3)]) == [b"second", b"other", b"kept"]
        assert {(entry.name, entry.space, entry.flags) for entry in walk(engine)} == {
            (b"A", 3, 0),
            (b"b", 2, FLAG_DEAD),
            (b"c", 0, 0),
        }

    @checks(Rule.INHERITED)
    def test_batch_without_values_changes_nothing(self, engine: Engine) -> None:
        write_batch(engine, [])
        write_batch(engine, [(digest(1), b"a", b"", 1, 0)])
        assert walk(engine) == []

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_names_in_a_batch_may_be_any_slices(self, engine: Engine) -> None:
        """Names are slices of a request's bytes, so they may have gaps, overlap, and come in any order."""
        engine.write_batch(
            2,
            digest(1) + digest(2),
            b"..bucketkey..",
            array.array("q", [2, 2]),
            array.array("q", [9, 6]),
            b"vw",
            array.array("q", [0, 1, 2]),
            array.array("I", [1, 1]),
            bytes(2),
        )
        assert sorted(entry.name for entry in walk(engine)) == [b"bucket", b"bucketkey"]

    @pytest.mark.parametrize("make", [bytes, bytearray, memoryview, lambda raw: numpy.frombuffer(raw, "u1")])
    @checks(Rule.READ, Rule.WRITE)
    def test_any_buffer_will_do(self, engine: Engine, make: Callable[[bytes], Any]) -> None:
        engine.put(make(digest(1)), make(b"name"), make(b"value"))
        assert engine.get(make(digest(1))) == b"value"
        assert bytes(engine.read_batch(1, make(digest(1))).data) == b"value"
        slices: tuple[Any, Any] = numpy.array([0], "i8"), numpy.array([1], "i8")
        columns: tuple[Any, Any] = numpy.array([0, 1], "i8"), numpy.array([7], "u4")
        engine.write_batch(1, make(digest(1)), make(b"n"), *slices, make(b"w"), *columns, make(b"\0"))
        assert engine.get(digest(1)) == b"w"
        engine.remove(make(digest(1)))
        assert engine.get(digest(1)) is None

    @pytest.mark.parametrize(
        "wrong",
        [
            {"count": -1},
            {"count": 3},
            {"digests": bytes(31)},
            {"name_starts": bytes(15)},
            {"name_lengths": bytes(15)},
            {"value_offsets": bytes(16)},
            {"spaces": bytes(7)},
            {"flags": bytes(1)},
            {"name_starts": struct.pack("<2q", 0, -1)},
            {"name_starts": struct.pack("<2q", 0, 2**62)},
            {"name_lengths": struct.pack("<2q", 1, 2)},
            {"name_lengths": struct.pack("<2q", 1, -1)},
            {"name_lengths": struct.pack("<2q", 1, 2**63 - 1)},
            {"value_offsets": struct.pack("<3q", 0, 1, 3)},
            {"value_offsets": struct.pack("<3q", 0, 2, 1)},
            {"value_offsets": struct.pack("<3q", -1, 1, 2)},
            {"value_offsets": struct.pack("<3q", 0, 1, 2**63 - 1)},
            {"names": b"n" * (NAME_BYTES_MAX + 2), "name_lengths": struct.pack("<2q", 1, NAME_BYTES_MAX + 1)},
        ],
    )
    @checks(Rule.INHERITED)
    def test_malformed_batch_is_refused_whole(self, engine: Engine, wrong: dict[str, Any]) -> None:
        """Nothing is stored, even if only the last operation is malformed."""
        with pytest.raises(ValueError, match=r"."):
            engine.write_batch(**(good_batch() | wrong))
        assert walk(engine) == []
        engine.write_batch(**good_batch())
        assert engine.get_many([digest(1), digest(2)]) == [b"v", b"w"]

    @pytest.mark.parametrize("name", BAD_CALLS)
    @checks(Rule.INHERITED)
    def test_bad_arguments_are_the_callers_fault_and_change_nothing(self, engine: Engine, name: str) -> None:
        engine.put(digest(1), b"n", b"v")
        with pytest.raises(ValueError, match=r"."):
            BAD_CALLS[name](engine)
        assert [entry.value for entry in walk(engine)] == [b"v"]

    @checks(Rule.READ, Rule.WRITE)
    def test_read_batch_answers_in_the_order_asked(self, engine: Engine) -> None:
        engine.put_many([(digest(i), b"n", b"v%d" % i) for i in range(5)])
        asked = [digest(i) for i in (3, 9, 0, 3)]
        assert read_batch(engine, asked) == [(STORED, b"v3"), (ABSENT, b""), (STORED, b"v0"), (STORED, b"v3")]
        assert engine.get_many(asked) == [b"v3", None, b"v0", b"v3"]

    @checks(Rule.READ, Rule.WRITE)
    def test_read_batch_stops_before_too_many_bytes_but_not_before_the_first(self, engine: Engine) -> None:
        """The first value is always read. Otherwise a value above the limit could never be read."""
        engine.put_many([(digest(i), b"n", b"x" * 100) for i in range(4)])
        asked = [digest(i) for i in range(4)]
        assert [
            len(read_batch(engine, asked, bytes_max=limit)) for limit in (1, 100, 199, 200, 399, 400)
        ] == [
            *(1, 1, 1, 2, 3, 4),
        ]
        assert len(read_batch(engine, [digest(8), digest(9)], bytes_max=0)) == 2

    @checks(Rule.READ, Rule.WRITE)
    def test_batch_read_stays_as_it_was_read(self, engine: Engine) -> None:
        """A reply may be sent long after the key was overwritten, so the data read must not change."""
        engine.put(digest(1), b"n", b"before")
        batch = engine.read_batch(1, digest(1))
        value = engine.get(digest(1))
        engine.put(digest(1), b"n", b"after!")
        engine.remove(digest(1))
        assert bytes(batch.data) == value == b"before"

    @checks(Rule.READ, Rule.WRITE)
    def test_removed_key_is_absent_and_can_come_back(self, engine: Engine) -> None:
        engine.put_many([(digest(1), b"n", b"v"), (digest(2), b"m", b"w")], space=1)
        engine.remove(digest(1))
        engine.remove(digest(3))
        assert engine.get_many([digest(1), digest(2)]) == [None, b"w"]
        assert read_batch(engine, [digest(1)]) == [(ABSENT, b"")]
        assert (len(walk(engine)), engine.count(1)) == (1, 1)
        engine.put(digest(1), b"n", b"again", space=1)
        assert (engine.get(digest(1)), engine.count(1)) == (b"again", 2)

    @checks(Rule.WALK, Rule.WRITE)
    def test_many_removals_are_one_write(self, engine: Engine) -> None:
        keys = [digest(i) for i in range(300)]
        engine.put_many([(key, b"n", b"v") for key in keys], space=1)
        ticket = engine.put(digest(999), b"n", b"stays", space=1)
        assert engine.remove_many([]) == ticket
        assert engine.remove_many([*keys, digest(1000), keys[0]]) > ticket
        assert [entry.value for entry in walk(engine)] == [b"stays"]
        assert engine.count(1) == 1

    # Scans.

    @checks(Rule.WALK)
    def test_scan_gives_keys_in_order_between_its_bounds(self, engine: Engine) -> None:
        keys = in_order(range(40))
        engine.put_many([(key, key[:3], key) for key in reversed(keys)])
        assert [entry.digest for entry in engine.scan(b"", LAST, 100)] == keys
        assert [entry.digest for entry in engine.scan(keys[9], keys[19], 100)] == keys[10:20]
        assert [entry.digest for entry in engine.scan(keys[9], keys[19], 3)] == keys[10:13]
        assert engine.scan(keys[9], keys[9], 100) == []
        assert engine.scan(keys[-1], LAST, 100) == []
        assert engine.scan(keys[20], keys[10], 100) == []

    @checks(Rule.WALK, Rule.WRITE)
    def test_scan_of_a_space_gives_its_own_keys(self, engine: Engine) -> None:
        """A scan includes keys that came from another space. A retired space has no keys."""
        names = sorted(digest(number) for number in range(3000))
        engine.put_many([(name, b"n", b"v") for name in names], 1)
        few = names[5::700]
        engine.put_many([(name, b"n", b"w") for name in few], 2)
        assert [entry.digest for entry in engine.scan(b"", LAST, 99, space=2)] == few
        assert [entry.digest for entry in engine.scan(few[0], few[3], 2, space=2)] == few[1:3]
        assert len(engine.scan(b"", LAST, 99, 3, space=2)) == 3
        engine.remove_many(few[1:])
        for _ in range(2):
            assert [entry.digest for entry in engine.scan(b"", LAST, 99, space=2)] == few[:1]
        engine.put(few[4], b"n", b"x", 2)
        assert [entry.value for entry in engine.scan(b"", LAST, 99, space=2)] == [b"w", b"x"]
        assert engine.scan(b"", LAST, 99, space=3) == []
        engine.retire(2)
        assert engine.scan(b"", LAST, 99, space=2) == []
        assert len(engine.scan(b"", LAST, 3000, space=1)) == 3000 - len(few)

    @checks(Rule.WALK)
    def test_scan_of_big_values_ends_early(self, engine: Engine) -> None:
        """A scan stops at its byte limit, so a page stays small. The next scan continues from there."""
        keys = in_order(range(12))
        engine.put_many([(key, key[:3], bytes(1000)) for key in keys])
        page = engine.scan(b"", LAST, 100, 2500)
        assert 1 <= len(page) <= 3
        met = [entry.digest for entry in page]
        while page := engine.scan(met[-1], LAST, 100, 1):
            assert len(page) == 1
            met.append(page[0].digest)
        assert met == keys

    @checks(Rule.WALK)
    def test_scan_starts_at_the_very_first_and_ends_at_the_very_last(self, engine: Engine) -> None:
        """A scan after ``b""`` includes the all-zeros digest, and a scan after that digest does not."""
        engine.put(bytes(16), b"zero", b"0")
        engine.put(LAST, b"last", b"1")
        assert [entry.name for entry in engine.scan(b"", LAST, 9)] == [b"zero", b"last"]
        assert [entry.name for entry in engine.scan(bytes(16), LAST, 9)] == [b"last"]
        assert [entry.name for entry in engine.scan(b"", bytes(16), 9)] == [b"zero"]

    @checks(Rule.WALK, Rule.WRITE)
    def test_scan_follows_what_changed_since_the_last_scan(self, engine: Engine) -> None:
        """An engine that caches the order of keys must update it for removed, returned and new keys."""
        keys = in_order(range(6))
        engine.put_many([(key, b"n", b"v") for key in keys[:4]])
        assert [entry.digest for entry in walk(engine)] == keys[:4]
        engine.remove(keys[1])
        engine.put(keys[1], b"n", b"back")
        engine.remove(keys[2])
        engine.put(keys[4], b"n", b"v")
        engine.remove(keys[4])
        engine.put(keys[5], b"n", b"v")
        expected = [keys[0], keys[1], keys[3], keys[5]]
        assert [entry.digest for entry in walk(engine)] == expected
        engine.put(keys[2], b"n", b"back")
        assert [entry.digest for entry in walk(engine)] == sorted([*expected, keys[2]])

    @checks(Rule.WALK)
    def test_walk_meets_each_lasting_key_once_while_others_come_and_go(self, engine: Engine) -> None:
        """The command SCAN relies on this. The writes between two pages make indexes grow and shrink."""
        lasting = in_order(range(300))
        engine.put_many([(key, b"n", b"v") for key in lasting])
        met: list[bytes] = []
        after, turn = b"", 0
        while page := engine.scan(after, LAST, 13):
            met += [entry.digest for entry in page]
            after = page[-1].digest
            turn += 1
            if turn <= 20:
                coming = range(1000 + turn * 40, 1040 + turn * 40)
                engine.put_many([(digest(i), b"m", b"w") for i in coming])
                engine.put(lasting[turn * 14], b"n", b"v%d" % turn)
                engine.remove(digest(coming[turn]))
                engine.remove(digest(coming[0] - 1))
        assert met == sorted(set(met))
        assert [key for key in met if key in set(lasting)] == lasting

    @pytest.mark.parametrize(
        ("count", "bytes_max"), [(1, 1 << 20), (7, 1 << 20), (500, 1), (500, 300), (500, 1 << 20)]
    )
    @checks(Rule.WALK)
    def test_packed_scans_give_what_scans_give_but_for_garbage(
        self, engine: Engine, count: int, bytes_max: int
    ) -> None:
        for i in range(100):
            engine.put(digest(i), b"name %d" % i, bytes([i]) * (i % 30), 1 + i % 4)
        engine.remove_many([digest(i) for i in range(0, 100, 9)])
        engine.retire(2)
        met: list[tuple[bytes, bytes, bytes]] = []
        after, pages = b"", 0
        while after != LAST:
            found = engine.scan_packed(after, LAST, count, bytes_max, [3, 99])
            assert found.last > after
            assert found.taken <= count
            sizes = [len(name) + len(value) for _, name, value in unpacked(found)]
            assert sum(sizes[:-1]) < bytes_max
            met += unpacked(found)
            after = found.last
            pages += 1
        assert met == [
            (entry.digest, entry.name, entry.value) for entry in walk(engine) if entry.space in (1, 4)
        ]
        assert pages <= 2 + 100 // count + 100 * 40 // bytes_max

    @pytest.mark.parametrize("count", [1, 500])
    @pytest.mark.parametrize("dead", [False, True])
    @checks(Rule.WALK)
    def test_packed_scans_choose_by_the_dead_flag(self, engine: Engine, count: int, dead: bool) -> None:
        for i in range(300):
            engine.put(digest(i), b"n", b"v", 1, FLAG_DEAD if i % 150 else 0)
        met: list[bytes] = []
        after = b""
        while after != LAST:
            found = engine.scan_packed(after, LAST, count, 1 << 20, dead=dead)
            assert found.last > after
            met += [key for key, _, _ in unpacked(found)]
            after = found.last
        assert met == sorted(digest(i) for i in range(300) if bool(i % 150) == dead)

    # Counts and spaces.

    @checks(Rule.READ, Rule.WRITE)
    def test_count_follows_spaces_and_the_dead_flag(self, engine: Engine) -> None:
        engine.put(digest(1), b"n", b"v", 1)
        engine.put(digest(2), b"n", b"v", 1, FLAG_DEAD)
        engine.put(digest(3), b"n", b"v", 2)
        assert [engine.count(space) for space in (0, 1, 2, 3, 2**32 - 1)] == [0, 1, 1, 0, 0]
        engine.put(digest(2), b"n", b"v", 1)
        engine.put(digest(1), b"n", b"v", 2, FLAG_DEAD)
        engine.put(digest(3), b"n", b"v", 2**32 - 1)
        assert [engine.count(space) for space in (1, 2, 2**32 - 1)] == [1, 0, 1]
        engine.put(digest(3), b"n", b"w", 2**32 - 1)
        engine.remove(digest(2))
        engine.remove(digest(1))
        assert [engine.count(space) for space in (1, 2, 2**32 - 1)] == [0, 0, 1]

    @checks(Rule.READ, Rule.WRITE)
    def test_bytes_of_a_space_follow_its_values(self, engine: Engine) -> None:
        engine.put_many([(digest(i), b"n", bytes(10_000)) for i in range(10)], space=1)
        engine.put(digest(10), b"n", bytes(10_000), 2)
        full = engine.count_bytes(1)
        assert 100_000 <= full <= 102_000
        engine.put(digest(0), b"n", bytes(30_000), 1)
        assert 120_000 <= engine.count_bytes(1) <= 123_000
        engine.put(digest(0), b"n", b"", 1, FLAG_DEAD)
        engine.remove(digest(1))
        assert 80_000 <= engine.count_bytes(1) <= 82_000
        engine.retire(1)
        assert engine.count_bytes(1) == 0
        assert 10_000 <= engine.count_bytes(2) <= 10_200

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_retired_space_counts_nothing_and_others_lose_nothing(self, engine: Engine) -> None:
        engine.put_many([(digest(i), b"n", b"old") for i in range(50)], space=1)
        engine.put_many([(digest(i), b"n", b"kept") for i in range(50, 60)], space=2)
        engine.retire(1)
        assert (engine.count(1), engine.count(2)) == (0, 10)
        assert engine.get_many([digest(i) for i in range(50)]) == [None] * 50
        assert [status for status, _ in read_batch(engine, [digest(0), digest(50)])] == [ABSENT, STORED]
        engine.put_many([(digest(i), b"n", b"new") for i in range(5)], space=3)
        maintain_to_the_end(engine)
        assert engine.get_many([digest(i) for i in range(5, 50)]) == [None] * 45
        assert engine.get_many([digest(i) for i in range(5)]) == [b"new"] * 5
        assert engine.get_many([digest(i) for i in range(50, 60)]) == [b"kept"] * 10
        assert [engine.count(space) for space in (1, 2, 3)] == [0, 10, 5]

    @checks(Rule.READ, Rule.WALK, Rule.WRITE)
    def test_some_keys_of_a_space_retire_before_the_others(self, engine: Engine) -> None:
        """A flushed space is retired page by page. Keys that have moved to another space stay."""
        engine.put_many([(digest(i), b"n", b"old") for i in range(50)], space=1)
        engine.put(digest(3), b"n", b"new", 2)
        engine.retire_keys(1, [digest(i) for i in (1, 2, 3, 99)])
        assert engine.get_many([digest(i) for i in range(5)]) == [b"old", None, None, b"new", b"old"]
        assert (engine.count(1), engine.count(2)) == (47, 1)
        assert len(engine.scan(b"", LAST, 99, space=1)) == 47
        engine.retire(1)
        maintain_to_the_end(engine)
        assert [entry.digest for entry in engine.scan(b"", LAST, 99)] == [digest(3)]

    @checks(Rule.DISCONNECT, Rule.WALK, Rule.WRITE)
    def test_declared_spaces_alone_count_after_a_reopen(self, reopen: Opener) -> None:
        """Retirement is not persisted: at every start the node declares which spaces are still live."""
        engine = reopen()
        for space in (1, 2, 5):
            engine.put_many([(digest(100 * space + i), b"n", b"v") for i in range(space)], space=space)
        engine.put(digest(1), b"n", b"dead", 5, FLAG_DEAD)
        engine.close()
        engine = reopen()
        engine.declare_spaces([2, 5])
        assert [engine.count(space) for space in (1, 2, 5)] == [0, 2, 5]
        engine.put(digest(7), b"n", b"v", 6)
        maintain_to_the_end(engine)
        assert [engine.count(space) for space in (1, 2, 5, 6)] == [0, 2, 5, 1]
        assert engine.get_many([digest(200), digest(504), digest(1)]) == [b"v", b"v", b"dead"]
        engine.close()

    # The system table.

    @checks(Rule.WALK, Rule.WRITE)
    def test_system_values_are_named_sorted_and_apart_from_keys(self, engine: Engine) -> None:
        engine.put(b"birth".ljust(16), b"birth", b"a key")
        engine.system_put(b"zones", b"z")
        engine.system_put(b"birth", b"first")
        engine.system_put(b"birth", b"second" * 100)
        engine.system_put(b"gone", b"x")
        engine.system_put(b"gone", b"")
        engine.system_put(b"never", b"")
        assert list(engine.system_items()) == [(b"birth", b"second" * 100), (b"zones", b"z")]
        assert [entry.value for entry in walk(engine)] == [b"a key"]
        assert engine.count(0) == 1

    @checks(Rule.DISCONNECT, Rule.WALK, Rule.WRITE)
    def test_everything_is_there_after_a_reopen(self, reopen: Opener) -> None:
        """Overwrites, removals and counts survive a reopen too."""
        engine = reopen()
        engine.put_many([(digest(i), b"n%d" % i, b"old") for i in range(100)], space=1)
        engine.put_many([(digest(i), b"N%d" % i, b"new" * i) for i in range(1, 50)], space=2)
        engine.put(digest(200), b"dead", b"d", 2, FLAG_DEAD)
        engine.put(digest(201), b"empty", b"", 2)
        for i in range(50, 60):
            engine.remove(digest(i))
        engine.system_put(b"a", b"1")
        engine.system_put(b"b", b"2")
        engine.system_put(b"a", b"")
        before = walk(engine)
        engine.close()
        for _ in range(2):
            engine = reopen()
            assert walk(engine) == before
            assert len(before) == 92
            assert [engine.count(space) for space in (1, 2)] == [41, 50]
            assert list(engine.system_items()) == [(b"b", b"2")]
            assert engine.losses == 0
            engine.close()

    # Durability.

    @checks(Rule.INHERITED, Rule.FLUSH)
    def test_tickets_rise_and_a_sync_makes_them_durable(self, engine: Engine) -> None:
        tickets = [
            engine.put(digest(1), b"n", b"v"),
            engine.put_many([(digest(2), b"n", b"v")]),
            write_batch(engine, [(digest(3), b"n", b"v", 0, 0)]),
            engine.system_put(b"s", b"v"),
            engine.remove(digest(1)),
        ]
        assert all(first < second for first, second in pairwise(tickets))
        assert engine.durable_ticket <= tickets[-1]
        engine.sync()
        assert engine.durable_ticket >= tickets[-1]
        assert engine.sync_begin() is None
        engine.sync()

    @checks(Rule.INHERITED, Rule.FLUSH)
    def test_sync_covers_what_was_written_before_it_began_and_no_more(self, engine: Engine) -> None:
        first = engine.put(digest(1), b"n", b"v")
        request = engine.sync_begin()
        if request is None:
            assert engine.durable_ticket >= first
            return
        assert first <= request.ticket
        assert engine.durable_ticket < first
        second = engine.put(digest(2), b"n", b"v")
        request.run()
        assert engine.durable_ticket < first, "a write must not count as durable before sync_done is called"
        engine.sync_done(request, None)
        assert first <= engine.durable_ticket < second
        request = engine.sync_begin()
        assert request is not None
        request.run()
        engine.sync_done(request, None)
        assert engine.durable_ticket >= second

    @checks(Rule.INHERITED)
    def test_failed_sync_refuses_writes_until_a_reopen_and_reads_go_on(self, reopen: Opener) -> None:
        """After a failed sync the content of the disk is unknown, so a retry would prove nothing."""
        engine = reopen()
        ticket = engine.put(digest(1), b"n", b"v")
        request = engine.sync_begin()
        if request is None:
            assert engine.durable_ticket >= ticket
            engine.close()
            return
        engine.sync_done(request, OSError(errno.EIO, "simulated"))
        assert engine.durable_ticket < ticket
        for call in (
            lambda: engine.put(digest(2), b"n", b"v"),
            lambda: engine.put_many([(digest(2), b"n", b"v")]),
            lambda: write_batch(engine, [(digest(2), b"n", b"v", 0, 0)]),
            lambda: engine.remove(digest(1)),
            lambda: engine.system_put(b"s", b"v"),
            engine.sync,
        ):
            with pytest.raises(StorageFailed):
                call()
        assert engine.get(digest(1)) == b"v"
        assert not engine.statistics().writable
        engine.close()
        engine = reopen()
        assert engine.get_many([digest(1), digest(2)]) == [b"v", None]
        engine.put(digest(2), b"n", b"w")
        engine.close()

    # Opening and closing.

    @checks(Rule.INHERITED)
    def test_directory_is_locked_while_open(self, reopen: Opener) -> None:
        engine = reopen()
        with pytest.raises(DirectoryLocked):
            reopen()
        engine.put(digest(1), b"n", b"v")
        engine.close()
        reopen().close()

    @pytest.mark.parametrize("name", CALLS)
    @checks(Rule.INHERITED)
    def test_closed_engine_refuses_everything(self, open_engine: Opener, name: str) -> None:
        engine = open_engine()
        engine.put(digest(1), b"n", b"v")
        engine.close()
        with pytest.raises(StorageFailed):
            CALLS[name](engine)

    @checks(Rule.CONNECT, Rule.INHERITED)
    def test_statistics_count_what_is_there(self, engine: Engine) -> None:
        engine.put_many([(digest(i), b"name", b"x" * 1000) for i in range(20)], space=1)
        engine.put(digest(0), b"name", b"x" * 1000, 1)
        snapshot = engine.statistics()
        assert self.name.startswith(snapshot.engine)
        assert snapshot.keys == 20
        assert 20_000 < snapshot.live_bytes <= snapshot.stored_bytes < 10_000_000
        assert (snapshot.corrupt_records, snapshot.corrupt_bytes, snapshot.quarantined_segments) == (0, 0, 0)
        assert snapshot.writable

    # Steps.

    @checks(Rule.WALK, Rule.WRITE)
    def test_step_stores_its_batch_as_write_batch_does(self, engine: Engine) -> None:
        items = [
            (digest(1), b"one", b"replaced", 3, 0),
            (digest(2), b"two", b"", 3, 0),
            (digest(3), b"three", b"buried", 4, segment.FLAG_DEAD),
            (digest(1), b"one", b"first", 3, 0),
        ]
        engine.write_step(packed(items), [], [(b"position", b"1")])
        assert walk(engine) == sorted(
            [
                Entry(digest(1), 3, 0, b"one", b"first"),
                Entry(digest(3), 4, segment.FLAG_DEAD, b"three", b"buried"),
            ]
        )
        assert (engine.count(3), engine.count(4)) == (1, 0)
        assert list(engine.system_items()) == [(b"position", b"1")]

    @checks(Rule.WALK, Rule.WRITE)
    def test_step_removes_after_its_batch_and_an_empty_value_forgets_a_name(
        self, open_engine: Opener
    ) -> None:
        engine = open_engine()
        engine.write_step(packed([(digest(1), b"n", b"v", 1, 0)]), [], [(b"a", b"1"), (b"b", b"1")])
        batch = packed([(digest(2), b"n", b"v", 1, 0), (digest(3), b"n", b"kept", 1, 0)])
        engine.write_step(batch, [digest(1), digest(2), digest(9)], [(b"a", b""), (b"b", b"2"), (b"b", b"3")])
        for _ in range(2):
            assert [entry.value for entry in walk(engine)] == [b"kept"]
            assert list(engine.system_items()) == [(b"b", b"3")]
            engine.close()
            if not self.persistent:
                break
            engine = open_engine()
        engine.close()

    @checks(Rule.INHERITED, Rule.FLUSH)
    def test_tickets_of_steps_rise_and_become_durable(self, engine: Engine) -> None:
        tickets = [
            engine.write_step(None, [], [(b"position", b"1")]),
            engine.put(digest(1), b"n", b"v"),
            engine.write_step(packed([]), [], [(b"position", b"2")]),
            engine.write_step(None, [digest(2)], [(b"position", b"3")]),
        ]
        assert tickets == sorted(set(tickets))
        engine.sync()
        assert engine.durable_ticket == tickets[-1]

    @checks(Rule.INHERITED)
    def test_step_that_is_refused_stores_nothing(self, engine: Engine) -> None:
        batch, system = packed([(digest(1), b"n", b"v", 1, 0)]), [(b"position", b"1")]
        with pytest.raises((InvalidRequest, ValueError)):
            engine.write_step(batch, [b"short"], system)
        with pytest.raises((InvalidRequest, ValueError)):
            engine.write_step(replace(batch, flags=bytes([segment.FLAG_STEP])), [], system)
        with pytest.raises((InvalidRequest, ValueError)):
            engine.write_step(batch, [], [*system, (bytes(1 << 17), b"long name")])
        with pytest.raises(InvalidRequest):
            engine.write_step(batch, digest(1), system)  # type: ignore[arg-type]
        assert (walk(engine), list(engine.system_items())) == ([], [])
        engine.close()
        with pytest.raises(StorageFailed):
            engine.write_step(batch, [], system)

    # Threads and directories.

    @checks(Rule.FLUSH)
    def test_sync_runs_on_another_thread_while_writes_go_on(self, engine: Engine) -> None:
        with ThreadPoolExecutor(1) as thread:
            for turn in range(10):
                ticket = engine.put(digest(turn), b"n", b"v")
                if request := engine.sync_begin():
                    running = thread.submit(request.run)
                    engine.put_many([(digest(100 + i), b"n", b"%d" % turn) for i in range(50)])
                    running.result()
                    engine.sync_done(request, None)
                assert engine.durable_ticket >= ticket

    @checks(Rule.CONNECT)
    def test_all_data_lies_in_the_engines_directory(self, reopen: Opener, directory: str) -> None:
        """A node opens two engines, and an operator may move its directory."""
        engine = reopen()
        engine.put(digest(1), b"n", b"v")
        engine.close()
        Path(directory).rename(f"{directory}-moved")
        with closing(open_installed(EngineSetup(self.name, f"{directory}-moved"))) as moved:
            assert (moved.get(digest(1)), reopen().get(digest(1))) == (b"v", None)

    # Processes that die.

    @checks(Rule.SURVIVES)
    def test_death_of_the_process_loses_nothing_that_was_handed_over(
        self, reopen: Opener, directory: str
    ) -> None:
        """A write must have reached the operating system when it returns, without a sync or a close."""
        program = (
            "for i in range(300): engine.put(digest(i), b'n', b'v%d' % i, 1)\n"
            "engine.remove(digest(7))\n"
            "engine.put_many([(digest(5), b'n', b'five')], 1)\n"
            "engine.system_put(b's', b't')\n"
            "os._exit(9)\n"
        )
        ended = subprocess.run(_command(self.name, directory, program), check=False, capture_output=True)
        assert ended.returncode == 9, ended.stderr.decode()
        engine = reopen()
        values = engine.get_many([digest(i) for i in range(300)])
        assert values == [{5: b"five", 7: None}.get(i, b"v%d" % i) for i in range(300)]
        assert (engine.count(1), list(engine.system_items())) == (299, [(b"s", b"t")])

    @checks(Rule.SURVIVES)
    def test_steps_survive_the_death_of_the_process(self, reopen: Opener, directory: str) -> None:
        program = (
            "for n in range(1, 301):\n"
            "    batch = packed([(digest(n), b'n', b'%d' % n, 1, 0)])\n"
            "    engine.write_step(batch, [digest(n - 1)], [(b'position', b'%d' % n)])\n"
            "os._exit(9)\n"
        )
        ended = subprocess.run(_command(self.name, directory, program), check=False, capture_output=True)
        assert ended.returncode == 9, ended.stderr.decode()
        engine = reopen()
        assert [entry.value for entry in walk(engine)] == [b"300"]
        assert list(engine.system_items()) == [(b"position", b"300")]

    @checks(Rule.ATOMIC, Rule.SURVIVES)
    def test_kill_leaves_whole_steps(self, reopen: Opener, directory: str) -> None:
        """Each step replaces a hundred keys by others."""
        program = (
            "for n in range(1, 10_000):\n"
            "    batch = packed([(digest(100 * n + i), b'n', b'%d' % n, 1, 0) for i in range(100)])\n"
            "    old = [digest(100 * (n - 1) + i) for i in range(100)]\n"
            "    engine.write_step(batch, old, [(b'step', b'%d' % n)])\n"
            "    print(n, flush=True)\n"
        )
        with subprocess.Popen(_command(self.name, directory, program), stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout is not None
                assert b"30\n" in process.stdout, "the writing process exited early"
            finally:
                process.kill()
        engine = reopen()
        ((_, step),) = engine.system_items()
        assert int(step) >= 30
        assert [entry.value for entry in walk(engine)] == [step] * 100
        assert engine.count(1) == len(engine.scan(b"", LAST, 999, space=1)) == 100

    @checks(Rule.ATOMIC)
    def test_write_that_the_disk_refuses_counts_whole_or_not_at_all(
        self, reopen: Opener, directory: str
    ) -> None:
        """A limit on the size of files stops a step at its last and largest value."""
        program = (
            "engine.write_step(packed([(digest(1), b'n', b'old', 1, 0)]), [], [(b'step', b'1')])\n"
            "large = os.urandom(8 << 20)\n"
            "batch = packed([(digest(1), b'n', b'new', 1, 0), (digest(2), b'n', large, 1, 0)])\n"
            "resource.setrlimit(resource.RLIMIT_FSIZE, (4 << 20, 4 << 20))\n"
            "try: engine.write_step(batch, [], [(b'step', b'2')])\n"
            "except StorageError: os._exit(8)\n"
            "os._exit(9)\n"
        )
        ended = subprocess.run(_command(self.name, directory, program), check=False, capture_output=True)
        assert ended.returncode in (8, 9), ended.stderr.decode()
        engine = reopen()
        found = (
            dict(engine.system_items())[b"step"],
            engine.get(digest(1)),
            len(walk(engine)),
            engine.count(1),
        )
        assert found == (b"2", b"new", 2, 2) or (found == (b"1", b"old", 1, 1) and ended.returncode == 8)
