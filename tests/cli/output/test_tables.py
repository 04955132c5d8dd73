"""Human-readable formatting: units, durations, and escaping of terminal control characters."""

from __future__ import annotations

import io
import re

import pytest
from rich.console import Console

from sadik.cli.output import tables
from tests.cli.scripted_node import NOW_MS


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (0, "0ms"),
        (999, "999ms"),
        (1000, "1s"),
        (200_000, "3m 20s"),
        (7_260_000, "2h 1m"),
        (90_000_000, "1d 1h"),
    ],
)
def test_durations_have_two_units(ms, text):
    assert tables.duration(ms) == text


@pytest.mark.parametrize(
    ("count", "text"),
    [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), ((1 << 20) - 1, "1.0 MiB"), (5 << 40, "5.0 TiB")],
)
def test_sizes_have_a_unit(count, text):
    assert tables.size(count) == text


def test_time_in_the_future_is_shown_as_now():
    """Another machine's clock may be ahead."""
    assert tables.ago(NOW_MS, NOW_MS + 5000) == "0ms ago"


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (b"plain", "plain"),
        ("gr\u00fcn".encode(), "gr\u00fcn"),
        (b"\x00\n\xff", "\\x00\\n\\xff"),
        ("\u202etxt".encode(), "\\u202etxt"),
        (b"x" * 60, "x" * 60),
        (b"x" * 61, "x" * 59 + "\u2026"),
        (b"x" * 1_000_000, "x" * 59 + "\u2026"),
    ],
)
def test_preview_is_one_line_with_control_characters_escaped(payload, text):
    """A stored value must not be able to drive the operator's terminal."""
    assert tables.preview(payload) == text


def test_members_groups_the_processes_of_a_node() -> None:
    processes = [{"node": "a", "state": "alive"}, {"node": "a~2", "state": "dead"}]
    nodes = [{"node": "a", "state": "suspect", "processes": processes}, {"node": "b", "state": "alive"}]

    def rows(wide: bool) -> list[str]:
        console = Console(width=200, record=True, file=io.StringIO())
        console.print(*tables.members({"members": nodes}, 0, wide=wide))
        return [
            re.sub(r"( +(no|-))+ *", " ", line).rstrip() for line in console.export_text().splitlines()[1:]
        ]

    assert [row.split() for row in rows(False)] == [["a", "suspect", "1", "of", "2"], ["b", "alive", "1"]]
    assert [row.split() for row in rows(True)[1:3]] == [["a", "alive"], ["a~2", "dead"]]
