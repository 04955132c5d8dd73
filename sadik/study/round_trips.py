"""Reads a user's table of measured round trips between sites."""

from __future__ import annotations

import csv
import io
import re
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from unicodedata import normalize

from sadik.decoding import text_of
from sadik.errors import InvalidRequest
from sadik.sim.latency import Exponential, Latency, Shifted
from sadik.study.csv_files import DELIMITERS, UNITS_PER_S, Skipped, name_and_unit, quoted, unit_of

SITES_MAX: Final = 12
ROUND_TRIP_MS_MAX: Final = 1500
"""The longest round trip that is accepted, because a node that is silent for 2 s counts as down."""
WITHIN_MS: Final = 0.4
"""The round trip within a site, if the table gives none."""

_JITTER: Final = Exponential(0.05)
_EMPTY_CELLS: Final = frozenset({"", "-", "–", "—", "x", "n/a", "na", "nan", "null"})
_TIME: Final = re.compile(r"((?:[0-9]+(?:[.,][0-9]*)?|[.,][0-9]+)(?:e[+-]?[0-9]{1,3})?)\s*([^\W\d]*)", re.I)
_FROM_TITLES: Final = frozenset({"from", "source", "src", "origin"})
_TO_TITLES: Final = frozenset({"to", "destination", "dest", "dst", "target"})
_NO_TIME: Final = re.compile(
    r"km|(kilo)?met(er|re)s|mi|miles|hops|[kmg]i?(b|bps|bits?)|bytes|bandwidth|throughput|loss|jitter", re.I
)
_UNIT_IN_TEXT: Final = re.compile(
    r"(?:\b(?:in|units?:?) +|[(\[]|, *)([^\W\d_]+)(?![\w-])"
    r"|(?<!\d )\b((?:milli|micro|nano)seconds|[mnµ]s|[mnu]sec)\b",
    re.I,
)
"""A word that may be the table's unit. "Every 10 seconds" and "in us-east" have none."""
_TIME_WORDS: Final = (
    {"avg", "average", "mean", "median", "p50"},
    {"rtt", "round", "roundtrip", "latency", "ping"},
    {*UNITS_PER_S},
    {"median", "p50"},
)
"""Words in titles that point to the column of round trips. Each set narrows the candidates in turn."""


class RoundTrips(NamedTuple):
    """The names of some sites, and the matrix of their round trips in milliseconds."""

    names: Sequence[str]
    times_ms: Sequence[Sequence[float]]

    def links(self) -> list[list[Latency]]:
        """The one-way latencies for ``measure``: half of each round trip, and 0.05 ms of jitter."""
        return [[Shifted(_JITTER, time_ms / 2) for time_ms in row] for row in self.times_ms]

    def first(self, count: int) -> RoundTrips:
        """The round trips between the first ``count`` sites."""
        return RoundTrips(self.names[:count], [row[:count] for row in self.times_ms[:count]])


class _RoundTripRow(NamedTuple):
    number: int
    text: str
    cells: list[str]


class _Cell(NamedTuple):
    """The text of a cell with a time, and its line number."""

    text: str
    line: int


class _ParsedTable(NamedTuple):
    """A parsed table: its sites, the cell of each pair of sites, and the header of its times."""

    names: list[str]
    cells: dict[tuple[str, str], _Cell]
    header: str


def read_round_trips(data: bytes) -> RoundTrips:
    """Parse round trips from CSV: a matrix, or a list with a line for each pair of sites.

    Commas, semicolons, tabs or bars separate the columns, and rows come in any order. A time may have a
    decimal comma and a unit. The header, a title or a comment may give the unit of all times. A missing time
    is taken from the opposite direction, or is ``WITHIN_MS`` within a site.

    Raises:
        InvalidRequest: The data is not such a table. The message says where the problem is.
    """
    return _read(data)[0]


def skipped_lines(data: bytes | None) -> list[str]:
    """Notes on what ``read_round_trips`` skips or assumes; empty without a file."""
    return [] if data is None else _read(data)[1]


def _read(data: bytes) -> tuple[RoundTrips, list[str]]:
    lines, skipped = _rows_of(data), Skipped()
    rows = _table_rows(lines, skipped)
    written = _parse_list(rows) if _is_list(rows) else _parse_matrix(rows)
    _check_decimal_marks(written.cells)
    kept = {row.number for row in rows}
    titles = [line.text for line in lines if line.number not in kept and line.text != rows[0].text]
    unit, names, notes = (
        _table_unit(written.header, titles),
        written.names,
        [*skipped.notes("the round trips")],
    )
    words = name_and_unit(written.header)[0].split("_")
    if _is_list(rows) and written.header and not unit and _TIME_WORDS[1].isdisjoint(words):
        notes.append(f"The column {quoted(written.header)} was read as round-trip times, by default in ms.")
    return RoundTrips(
        names, [[_time_ms(written, unit, source, target) for target in names] for source in names]
    ), notes


def _table_unit(header: str, titles: Sequence[str]) -> str:
    """The unit of time that the header of the times or the lines around the table name; empty if none does.

    Raises:
        InvalidRequest: They name different units, or something other than round trips.
    """
    name, last = name_and_unit(header)
    # "US" may be the country, as in "US regions".
    texts = {header: [*name.split("_"), last] if not name.startswith("us_") else [last]} | {
        title: [word for pair in _UNIT_IN_TEXT.findall(title) for word in pair if word != "US"]
        for title in titles
    }
    units = {
        unit_of(word): text for text, words in texts.items() for word in words if unit_of(word) in UNITS_PER_S
    }
    for text, words in texts.items():
        # If the unit of the times is known, a title may describe further columns.
        if (text == header or not units) and any(map(_NO_TIME.fullmatch, words)):
            raise InvalidRequest(
                f"round-trip times: {quoted(text)} is not a time unit; expected milliseconds, as in 'rtt_ms'"
            )
        if re.search("one[-_ ]?way", text, re.I) and not re.search("rtt|round", text + header, re.I):
            raise InvalidRequest(
                f"round-trip times: {quoted(text)} is a one-way latency; expected a round-trip time"
            )
    if len(units) > 1:
        named = " and ".join(f"{unit} in {quoted(text)}" for unit, text in units.items())
        raise InvalidRequest(f"the round-trip times have conflicting units: {named}")
    return next(iter(units), "")


def _rows_of(data: bytes) -> list[_RoundTripRow]:
    """Split the file into rows of cells, with the delimiter that yields the most times."""
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise InvalidRequest("the round-trip file is a spreadsheet: save it as CSV")
    try:
        # Excel may name its delimiter in a first line such as "sep=;".
        text = re.sub(r'\A"?sep=."?(?=[\r\n])', "", text_of(data))
        ways = [list(_split_rows(text, delimiter)) for delimiter in DELIMITERS]
    except InvalidRequest as error:
        raise InvalidRequest(f"the round-trip file {error}") from None
    except csv.Error as error:
        raise InvalidRequest(f"the round-trip file is not valid CSV: {error}") from None
    if text.lstrip().startswith(("{", "[[", "[{", "[\n")):
        raise InvalidRequest(
            "the round-trip file is JSON: write it as CSV, with a line from,to,ms for each pair"
        )

    def merit(rows: list[_RoundTripRow]) -> tuple[int, int]:
        cells = [cell for row in rows for cell in row.cells if cell]
        return sum(map(_is_time, cells)), len(cells)

    return max(ways, key=merit)


def _split_rows(text: str, delimiter: str) -> Iterator[_RoundTripRow]:
    lines = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, skipinitialspace=True)
    for cells in lines:
        line = delimiter.join(cells).strip(delimiter + " ")
        # Markdown has a rule below the header.
        if line.strip(delimiter + " \t-:+="):
            yield _RoundTripRow(
                lines.line_num, line, [" ".join(normalize("NFC", cell).split()) for cell in cells]
            )


def _is_time(cell: str) -> bool:
    found = _TIME.fullmatch(cell)
    return found is not None and (not found[2] or unit_of(found[2]) in UNITS_PER_S)


def _table_rows(rows: list[_RoundTripRow], skipped: Skipped) -> list[_RoundTripRow]:
    """Remove titles, comments, notes, and the empty columns on both sides of the table."""
    filled = [[cell for cell in row.cells if cell] for row in rows]
    labels = Counter(cells[0].casefold() for cells in filled if cells)
    inner = {cell.casefold() for cells in filled for cell in cells[1:] if not _is_time(cell)}
    kept: list[_RoundTripRow] = []
    for index, (row, cells) in enumerate(zip(rows, filled, strict=True)):
        is_site = bool(cells) and cells[0].casefold() in inner
        names_sites = any(cell.casefold() in labels for cell in cells[1:])
        if kept and row.cells == kept[0].cells:
            skipped.add("repeated headers", row.number, row.text)
        elif row.text.startswith("#") and not is_site and (kept or not _is_header(cells, labels)):
            skipped.add("comments", row.number, row.text)
        elif kept and len(cells) < 2 and not is_site:
            skipped.add("notes", row.number, row.text)
        elif kept or names_sites or _is_header(cells, labels) or _begins_table(filled[index : index + 2]):
            kept.append(row)
        else:
            skipped.add("titles", row.number, row.text)
    if rows and not kept:
        if max(map(len, filled)) < 2:
            raise InvalidRequest("the round-trip file needs columns separated by commas, semicolons or tabs")
        kept = rows
    used = [index for row in kept for index, cell in enumerate(row.cells) if cell] or [0]
    return [row._replace(cells=row.cells[min(used) : max(used) + 1]) for row in kept]


def _is_header(cells: Sequence[str], labels: Container[str]) -> bool:
    """Whether a line is the header of a list or of a matrix."""
    is_matrix = len(cells) > 2 and all(cell.casefold() in labels for cell in cells[1:])
    return is_matrix or _site_columns(cells) is not None


def _begins_table(rows: Sequence[Sequence[str]]) -> bool:
    """Whether the first of two lines begins the table.

    It does if its third cell is a time, or if the next line is as wide and ends with a time.
    """
    first, second = rows[0], rows[-1]
    return len(first) > 2 and (_is_time(first[2]) or (len(first) == len(second) and _is_time(second[-1])))


def _site_columns(header: Sequence[str]) -> tuple[int, int] | None:
    """The indexes of the columns ``from`` and ``to``; None unless the header has both."""
    words = [name_and_unit(cell)[0].split("_") for cell in header]
    sources, targets = (
        [index for index, title_words in enumerate(words) if end & set(title_words)]
        for end in (_FROM_TITLES, _TO_TITLES)
    )
    return (sources[0], targets[0]) if sources and targets and sources[0] != targets[0] else None


def _is_list(rows: Sequence[_RoundTripRow]) -> bool:
    """Whether the table is a list, with two sites before each time, and not a matrix."""
    if not rows:
        return False
    columns = {cell.casefold() for cell in rows[0].cells[1:]}
    if len(rows) > 2 and all(row.cells[0].casefold() in columns for row in rows[1:]):
        return False
    pairs = sum(
        len(cells) > 2
        and cells[1].lower() not in _EMPTY_CELLS
        and not _is_time(cells[1])
        and _is_time(cells[2])
        for _, _, cells in rows
    )
    return _site_columns(rows[0].cells) is not None or 2 * pairs >= len(rows)


def _parse_list(rows: Sequence[_RoundTripRow]) -> _ParsedTable:
    header = [] if any(map(_is_time, rows[0].cells)) else rows[0].cells
    ends = _site_columns(header) or (0, 1)
    width = len(header) or 3
    time_column = _column_of_times(header, ends) if header else 2
    spellings: dict[str, str] = {}
    cells: dict[tuple[str, str], _Cell] = {}
    for number, _, row in rows[bool(header) :]:
        if any(row[width:]):
            raise InvalidRequest(f"round-trip file, line {number}: {len(row)} cells for {width} columns")
        row += [""] * (width - len(row))
        source, target = (spellings.setdefault(row[end].casefold(), row[end]) for end in ends)
        if not source or not target:
            raise InvalidRequest(f"round-trip file, line {number}: a site has no name")
        if row[time_column].lower() not in _EMPTY_CELLS:
            known = cells.setdefault((source, target), _Cell(row[time_column], number))
            if known.text != row[time_column]:
                raise InvalidRequest(
                    f"conflicting round-trip times from {source} to {target} on lines {known.line} and "
                    f"{number}"
                )
    if not 2 <= len(spellings) <= SITES_MAX:
        raise InvalidRequest(f"the round-trip file must name 2 to {SITES_MAX} sites, not {len(spellings)}")
    return _ParsedTable(list(spellings.values()), cells, header[time_column] if header else "")


def _column_of_times(header: Sequence[str], ends: tuple[int, int]) -> int:
    """The index of a list's column of round trips. Among several, a median or a mean is preferred."""
    titles = {index: name_and_unit(cell) for index, cell in enumerate(header) if index not in ends}
    words = {index: {*name.split("_"), unit} for index, (name, unit) in titles.items()}
    found = list(words)
    for wanted in _TIME_WORDS:
        found = [index for index in found if words[index] & wanted] or found
    if len(found) != 1:
        raise InvalidRequest(
            f"the round-trip file needs exactly one column 'rtt_ms', but has {', '.join(header)[:200]}"
        )
    return found[0]


def _parse_matrix(rows: Sequence[_RoundTripRow]) -> _ParsedTable:
    corner, *names = rows[0].cells if rows else [""]
    while names and not names[-1]:
        names.pop()
    labels = [row.cells[0] for row in rows[1:]]
    if labels and all(_is_time(label) and (label not in names or _is_time(corner)) for label in labels):
        raise InvalidRequest("the round-trip file needs the site names in its first row and column")
    if corner and len(rows) == len(names) + 2 and corner in labels:
        # The R language omits the header cell above the row names.
        corner, names = "", [corner, *names]
    if not 2 <= len(names) <= SITES_MAX:
        raise InvalidRequest(
            f"the round-trip file needs 2 to {SITES_MAX} sites in its first row, not {len(names)}"
        )
    if len(set(names)) < len(names) or "" in names:
        raise InvalidRequest(
            f"the round-trip file needs distinct names in its first row, not {quoted(rows[0].text)}"
        )
    cells: dict[tuple[str, str], _Cell] = {}
    missing = dict.fromkeys(names)
    spellings = {name.casefold(): name for name in names}
    for number, _, (written, *times) in rows[1:]:
        name = written if written in names else spellings.get(written.casefold(), "")
        if not name:
            raise InvalidRequest(f"the round-trip file has a row for {quoted(written)}, but no such column")
        if name not in missing:
            raise InvalidRequest(f"the round-trip file has two rows for {name!r}")
        if any(times[len(names) :]):
            raise InvalidRequest(f"round-trip times of {name!r}: {len(times)} cells for {len(names)} sites")
        del missing[name]
        for other, text in zip(names, times, strict=False):
            if text.lower() not in _EMPTY_CELLS:
                cells[name, other] = _Cell(text, number)
    if missing:
        raise InvalidRequest(f"the round-trip file has a column for {next(iter(missing))!r}, but no such row")
    return _ParsedTable(names, cells, corner)


def _check_decimal_marks(cells: Mapping[tuple[str, str], _Cell]) -> None:
    """Raise InvalidRequest if a point or comma in a time might be a thousands separator."""
    has_commas = any("," in cell.text for cell in cells.values())
    for (name, _), (text, _) in cells.items():
        if re.fullmatch(r"1,[0-5]\d\d ?(ms)?", text) or (has_commas and re.match(r"[1-9]\d*\.\d{3}", text)):
            raise InvalidRequest(
                f"round-trip times of {name!r}: {text!r} is ambiguous, because its separator may mark "
                "decimals or thousands"
            )


def _time_ms(written: _ParsedTable, unit: str, source: str, target: str) -> float:
    cell = written.cells.get((source, target)) or written.cells.get((target, source))
    if cell is None:
        if source == target:
            return WITHIN_MS
        raise InvalidRequest(f"round trip from {source} to {target} is missing")
    time_ms = -1.0
    if (found := _TIME.fullmatch(cell.text)) and _is_time(cell.text):
        per_s = UNITS_PER_S.get(unit_of(found[2]) or unit, 1000)
        time_ms = round(float(found[1].replace(",", ".")) * 1000 / per_s, 9)
    if not 0 <= time_ms <= ROUND_TRIP_MS_MAX:
        raise InvalidRequest(
            f"round trip from {source} to {target}: {quoted(cell.text)} is not a time from 0 to "
            f"{ROUND_TRIP_MS_MAX} ms (line {cell.line})"
        )
    return time_ms
