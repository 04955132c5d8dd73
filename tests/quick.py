"""Says which tests are quick, from their measured times.

A test that nobody has measured is quick, unless it is marked ``deep``, uses a Redis or is in tests/system.
quick.txt has the measurements that differ from this rule, and ``make measure-tests`` writes it anew. Its
first line has the longest time of a quick case. Each further line has a file, and entries:

    +a_key     all cases of the test whose name begins with the words test_a_key are quick
    -a_key     none of them is quick
    a_key:3    the first three are quick
    +*         all tests of the file that have no entry are quick
    -*         no test of the file is quick, so a quick run does not import it
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

TESTS = Path(__file__).parent
TABLE = TESTS / "quick.txt"
ALL = sys.maxsize
REDIS_FIXTURES = {"redis", "redis_port", "port_of_redis_7_2"}

Entries = dict[str, int]
"""The number of quick cases, by the first words of a test's name."""


class Table(NamedTuple):
    limit_s: float
    files: dict[str, Entries]


class Case(NamedTuple):
    """A test with one set of parameters. ``number`` counts the earlier cases of the same test."""

    file: str
    name: str
    number: int


def file_of(path: Path) -> str:
    return path.relative_to(TESTS).as_posix() if path.is_relative_to(TESTS) else str(path)


def cases_of(items: Sequence[pytest.Function]) -> Iterator[Case]:
    counts = Counter[tuple[str, str]]()
    for item in items:
        words = item.nodeid.partition("[")[0].split("::")[1:]
        test = file_of(item.path), "_".join(word.removeprefix("test_") for word in words)
        yield Case(*test, counts[test])
        counts[test] += 1


def beginnings(name: str) -> list[str]:
    """The first word of a name, its first two words, and so on."""
    words = name.split("_")
    return ["_".join(words[:count]) for count in range(1, len(words) + 1)]


def read_table(text: str) -> Table:
    (_, limit_s), *lines = (line.split() for line in text.splitlines() if not line.startswith("#"))
    files: dict[str, Entries] = {}
    for file, *words in lines:
        entries = files[file] = {}
        for word in words:
            name, _, count = word.lstrip("+-").partition(":")
            entries[name] = int(count) if count else ALL if word.startswith("+") else 0
    return Table(float(limit_s), files)


def table_text(table: Table) -> str:
    def word(name: str, count: int) -> str:
        return f"+{name}" if count == ALL else f"{name}:{count}" if count else f"-{name}"

    lines = [
        "# `make measure-tests` writes this file, and quick.py explains it.",
        f"limit_s {table.limit_s:.3g}",
    ]
    lines += [
        " ".join([file, *map(word, one, one.values())]) for file, one in sorted(table.files.items()) if one
    ]
    return "\n".join([*lines, ""])


def is_quick_unmeasured(item: pytest.Function) -> bool:
    return (
        item.get_closest_marker("deep") is None
        and REDIS_FIXTURES.isdisjoint(item.fixturenames)
        and not item.path.is_relative_to(TESTS / "system")
    )


def is_quick_case(case: Case, entries: Entries, unmeasured: bool) -> bool:
    """The entry with the most words decides."""
    for name in [*reversed(beginnings(case.name)), "*"]:
        if name in entries:
            return case.number < entries[name]
    return unmeasured


MEASURED = read_table(TABLE.read_text())


def has_quick_tests(path: Path) -> bool:
    return MEASURED.files.get(file_of(path)) != {"*": 0}


def are_quick(items: Sequence[pytest.Function]) -> list[bool]:
    return [
        item.get_closest_marker("torture") is None
        and is_quick_case(case, MEASURED.files.get(case.file, {}), is_quick_unmeasured(item))
        for item, case in zip(items, cases_of(items), strict=True)
    ]
