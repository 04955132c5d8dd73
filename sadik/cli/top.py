"""``sadik top``: a view of the cluster that is refreshed each second, or printed once into a pipe."""

from __future__ import annotations

import contextlib
import os
import select
import sys
import termios
import tty
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

import click
from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from sadik.cli.output import tables
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.clock import SystemClock
from sadik.plurals import counted

_EVERY_S: Final = 1.0
"""The refresh interval. Nodes cache their reports for as long."""
_QUIT: Final = b"qQ\x04"
"""The keys that quit: q and Ctrl-D. Ctrl-C comes as a signal."""


_HISTORY_NS: Final = 10_000_000_000
"""The interval at which the history is fetched. Nodes add a sample at the same interval."""
_SPANS: Final = {60: "last 10 min", 180: "last 30 min", 360: "last hour"}
"""The spans of the curves in steps. The shortest span that has all known steps is shown."""
_CURVE_CHARACTERS: Final = 60
_LEVELS: Final = "▁▂▃▄▅▆▇█"
_ASCII_LEVELS: Final = "_.:-=+*#"
"""The levels of a curve for terminals without block characters."""
_MARKS_SHOWN: Final = 5
_MARKS: Final = {"down": "{} down", "up": "{} back", "layout": "layout {}"}


class _NodeRow(NamedTuple):
    """The data about one node that a row of the table shows.

    Attributes:
        about: The member's entry in the overview of the cluster.
        report: The node's own report; empty if the node gives none.
        missed: The number of hints that other nodes hold for this node; None in the row of a process.
        moving: The node's progress in the running rebalancing, or None.
    """

    about: Document
    report: Document
    missed: int | None
    moving: Document | None


class _Column(NamedTuple):
    """A column of the table of nodes.

    Attributes:
        of: Gives the value by which rows are sorted. It may fail for a node without a report; that row comes
            last.
        shown: Makes the text of this value.
    """

    title: str
    of: Callable[[_NodeRow], Any]
    shown: Callable[[Any], RenderableType]


_COLUMNS: Final = (
    _Column("node", lambda row: row.about["node"], str),
    _Column("state", lambda row: row.about["state"], tables.colored),
    _Column("requests/s", lambda row: row.report["requests"]["per_second"], "{:,.0f}".format),
    _Column("p99", lambda row: row.report["requests"]["p99_ms"], lambda ms: _milliseconds(ms)),
    _Column("writes missed", lambda row: row.missed, "{:,}".format),
    _Column(
        "moved",
        lambda row: (row.moving["partitions_done"], row.moving["partitions_total"]) if row.moving else None,
        lambda parts: "{}/{}".format(*parts),
    ),
    _Column("keys", lambda row: row.report["keys"], "{:,}".format),
    _Column("CPU", lambda row: row.report["cpu"], "{:.0%}".format),
    _Column("memory", lambda row: row.report["memory_bytes"], tables.size),
    _Column("disk left", lambda row: row.report["disk_free_bytes"], tables.size),
    _Column("clock ahead", lambda row: row.report["clock_offset_ms"], "{:+} ms".format),
    _Column("version", lambda row: row.report["version"], str),
)
_OPTIONAL_COLUMNS: Final = ("version", "clock ahead", "disk left", "memory", "CPU", "keys")
_TITLES: Final = tuple(column.title for column in _COLUMNS)


@click.command(cls=RemoteCommand, short_help="Show live statistics for all nodes.")
@click.option(
    "--sort", type=click.Choice(_TITLES, case_sensitive=False), default="node", help="Column to sort by."
)
@click.pass_obj
def top(session: CliSession, sort: str) -> None:
    """Show statistics for all nodes, refreshed every second.

    Request rates and p99 latency cover the last 10 seconds, and the graphs up to an hour. "writes missed" is
    the number of hints that other nodes hold for a node. "moved" shows partitions received and expected
    during rebalancing. "keys" counts the keys stored on a node, while the header line counts distinct keys.
    Each row sums a node's processes; --wide lists them separately.

    Press s to sort by the next column, r to reverse the order, and q or Ctrl-C to quit. With --json or piped
    output, the command prints one snapshot.
    """
    document = session.remote.get("/v1/overview")
    console = people(wide=session.wide)
    order, clock = RowOrder(_TITLES.index(sort)), SystemClock()
    if session.as_json or not (console.is_terminal and sys.stdin.isatty()):
        session.show(document, *picture(document, order, wide=session.wide))
        return
    levels = _LEVELS if console.encoding.lower().startswith("utf") else _ASCII_LEVELS
    with (
        contextlib.suppress(KeyboardInterrupt),
        _keyboard() as pressed,
        Live(console=console, screen=True, auto_refresh=False) as live,
    ):
        past, asked_ns = _curves(session.remote, levels), clock.monotonic_ns()
        failure: list[RenderableType] = []
        while True:
            whole = picture(document, order, wide=session.wide)
            parts = [whole[-1], *failure] if failure else [*past, *whole]
            keys = f"\nsorted by {_TITLES[order.column]}: s sorts by the next column, r reverses, q quits"
            live.update(Group(*map(session.pasteable, parts), Text(keys, style="dim")), refresh=True)
            key = pressed(_EVERY_S)
            if key in _QUIT:
                return
            if key in b"sSrR":
                order = order.next() if key in b"sS" else order.turned()
                continue
            try:
                if clock.monotonic_ns() - asked_ns > _HISTORY_NS:
                    past, asked_ns = _curves(session.remote, levels), clock.monotonic_ns()
                document, failure = session.remote.get("/v1/overview"), []
            except RemoteError as error:
                # The contacted node may be restarting, so the last table stays on screen.
                failure = [Text(str(error), style="red")]


class RowOrder(NamedTuple):
    """The sort order of the rows. By default names ascend, and numbers descend."""

    column: int = 0
    is_turned: bool = False

    def next(self) -> RowOrder:
        return RowOrder((self.column + 1) % len(_COLUMNS))

    def turned(self) -> RowOrder:
        return self._replace(is_turned=not self.is_turned)

    def sorted(self, nodes: Sequence[_NodeRow]) -> list[_NodeRow]:
        """Sort the rows. Nodes without a value come last, in their old order."""
        column = _COLUMNS[self.column]
        known = [row for row in nodes if _value(column, row) is not None]
        descends = isinstance(_value(column, known[0]), str) == self.is_turned if known else False
        known.sort(key=column.of, reverse=descends)
        return [*known, *(row for row in nodes if _value(column, row) is None)]


def picture(document: Document, order: RowOrder = RowOrder(), *, wide: bool = False) -> list[RenderableType]:  # noqa: B008
    """One screen for an overview: the totals, the nodes, and the problems."""
    total, nodes = document["total"], document["nodes"]
    requests = total["requests"]
    up = sum(node["state"] == "alive" for node in nodes)
    keys = f"{'' if total.get('keys_are_all', True) else 'at least '}{counted(total['keys'], 'key')}"
    head = (
        f"{document['cluster']}: {up} of {counted(len(nodes), 'node')} up, "
        f"{requests['per_second']:,.0f} requests/s, p99 {_milliseconds(requests['p99_ms'])}, "
        f"{keys}, {counted(total['hints'], 'hint')}"
    )
    parts: list[RenderableType] = [Text(head)]
    if document["moves"]["running"]:
        parts.append(Text(tables.moved(document["moves"]), style="cyan"))
    if work := tables.work(document["moves"]):
        parts.append(Text("; ".join(work), style="cyan", no_wrap=True, overflow="ellipsis"))
    for problem in document["troubles"]:
        parts.append(
            Text(
                f"{problem['level']}: {problem['text']}",
                style="red" if problem["level"] == "error" else "yellow",
            )
        )
    return [*parts, _nodes(document, order, wide)]


def _nodes(document: Document, order: RowOrder, wide: bool) -> RenderableType:
    rows = tables.table(*_TITLES[:2], spare=_OPTIONAL_COLUMNS)
    for title in _TITLES[2:]:
        rows.add_column(title, justify="right")
    missed: Counter[str] = Counter()
    for member in document["nodes"]:
        for owner in member["report"]["hints"]["owners"] if member["report"] else ():
            missed[owner["owner"]] += owner["hints"]
    moves = (
        {progress["node"]: progress for progress in document["moves"]["nodes"]}
        if document["moves"]["running"]
        else {}
    )
    nodes = [
        _NodeRow(member, member["report"] or {}, missed[member["node"]], moves.get(member["node"]))
        for member in document["nodes"]
    ]
    for whole in order.sorted(nodes):
        for name, member in tables.with_processes([whole.about], wide=wide):
            node = whole if member is whole.about else _NodeRow(member, member["report"] or {}, None, None)
            values = [(column, _value(column, node)) for column in _COLUMNS[1:]]
            rows.add_row(name, *("-" if value is None else column.shown(value) for column, value in values))
    return rows


def _value(column: _Column, node: _NodeRow) -> Any:
    """A node's value in a column; None if the node has not reported it."""
    try:
        return column.of(node)
    except KeyError:
        return None


def _curves(remote: Remote, levels: str) -> list[RenderableType]:
    try:
        return curves(remote.get("/v1/history"), levels)
    except RemoteError:
        # Earlier versions have no history. Any other failure shows in the overview.
        return []


def curves(history: Document, levels: str = _LEVELS) -> list[RenderableType]:
    """The last hour as lines of text: requests, p99, and events."""
    requests = history["per_second"]
    known = len(requests) - next(
        (step for step, rate in enumerate(requests) if rate is not None), len(requests)
    )
    steps = next((steps for steps in _SPANS if known <= steps), len(requests))
    parts: list[RenderableType] = []
    for name, values, shown in (
        ("requests/s", requests, "{:,.0f}".format),
        ("p99", history["p99_ms"], _milliseconds),
        ("failed", history["failed"], "{:,.0f}".format),
    ):
        recent = values[-steps:]
        most = max((value for value in recent if value is not None), default=0)
        if most or name == "requests/s":
            curve = _curve(recent, most or 1, levels)
            parts.append(Text.assemble(f"{name:<15}", (curve, "cyan"), f" up to {shown(most)}"))
    since_ms = history["time_ms"] - steps * history["step_ms"]
    marks = [mark for mark in history["marks"] if mark["time_ms"] >= since_ms and mark["kind"] in _MARKS]
    events = [
        f"{datetime.fromtimestamp(mark['time_ms'] / 1000):%H:%M} {_MARKS[mark['kind']].format(mark['name'])}"
        for mark in marks[-_MARKS_SHOWN:]
    ]
    return [*parts, Text(f"{_SPANS.get(steps, 'last hour'):<15}{', '.join(events)}\n", style="dim")]


def _curve(values: Sequence[float | None], most: float, levels: str) -> str:
    """A sparkline. Each character shows the greatest value of its interval, and is blank without one."""
    each, last = -(-len(values) // _CURVE_CHARACTERS), len(levels) - 1
    parts = [
        [value for value in values[at : at + each] if value is not None] for at in range(0, len(values), each)
    ]
    return "".join(levels[min(last, int(len(levels) * max(part) / most))] if part else " " for part in parts)


def _milliseconds(time_ms: float | None) -> str:
    return "-" if time_ms is None else f"{time_ms:.1f} ms"


@contextlib.contextmanager
def _keyboard() -> Iterator[Callable[[float], bytes]]:
    """Yield a function that waits for a key.

    It returns NUL after its timeout, and ``b""`` at end of input.
    """
    descriptor = sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)

    def pressed(timeout_s: float) -> bytes:
        readable, _, _ = select.select([descriptor], [], [], timeout_s)
        return os.read(descriptor, 1) if readable else b"\0"

    tty.setcbreak(descriptor)
    try:
        yield pressed
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
