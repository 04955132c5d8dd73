"""Reads the beginning of a trace: a file of ``sadik record``, or a public cache trace of Twitter or Meta.

The public traces have billions of lines, so a file is read as a stream. ``docs/study/traces.md`` has the
formats.
"""

from __future__ import annotations

import csv
import gzip
import io
import re
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from hashlib import blake2b
from itertools import chain
from pathlib import Path
from typing import IO, Final, NamedTuple, cast

import zstandard

from sadik.decoding import UTF16_MARKS
from sadik.errors import InvalidRequest
from sadik.sim.playback import OPERATIONS
from sadik.study.csv_files import DELIMITERS, UNITS_PER_S, Skipped, name_and_unit, quoted
from sadik.study.trace_cells import TimestampParser, whole_number

_TWITTER_COLUMNS: Final = ("timestamp", "key", "key_size", "value_size", "client_id", "operation", "ttl")
"""The columns of a trace without a header."""
_RECORDED_COLUMNS: Final = (*_TWITTER_COLUMNS, "site")
"""The columns of ``sadik record``. A part of such a file may lack the header."""
_REQUIRED_COLUMNS: Final = ("timestamp", "key", "operation")
_NUMBER_COLUMNS: Final = ("key_size", "value_size", "op_count")
_COLUMN_TITLES: Final = {
    "timestamp": ("timestamp", "op_time", "time", "ts", "time_stamp", "datetime", "date_time"),
    "key": ("key", "anonymized_key"),
    "operation": ("operation", "op", "command", "cmd"),
    "key_size": ("key_size", "keysize", "key_bytes", "key_len", "key_length"),
    "value_size": ("value_size", "size", "valuesize", "value_bytes", "bytes", "value_len", "value_length"),
    "op_count": ("op_count",),
    "client_id": ("client_id", "client", "clientid"),
    "site": ("site",),
}
"""The accepted titles of each column, the preferred one first."""
_OPERATION_BY_WORD: Final = {
    **{word: word for word in OPERATIONS},
    "get_lease": "get",
    "set_lease": "set",
    "del": "delete",
}
_UNSUPPORTED_ARCHIVES: Final = {b"PK\x03\x04": "zip", b"BZh": "bzip2", b"\xfd7zXZ": "xz"}
_LINE_MAX: Final = 100_000
_COMMENT: Final = "#"
_UNIX_S_MIN: Final = 1e9
"""A smaller timestamp is relative to the trace's start, so its size does not reveal its unit."""
_TITLES_MAX: Final = 30
_TITLE_CELLS_MAX: Final = 3
"""The most cells of a title line. A wider line is taken for a header."""


class TraceLine(NamedTuple):
    """One request, as its trace has it. ``client`` and ``site`` are empty without such a column."""

    time_s: float
    key: str
    key_bytes: int
    value_bytes: int
    client: str
    operation: str
    site: str


class Trace(NamedTuple):
    """The first requests of a trace, in order of time.

    Attributes:
        is_cut: Whether the file has more requests.
        is_coarse: Whether all times are whole seconds.
        last_share: In a coarse trace, the share of the last second's requests that ``lines`` has.
        notes: Sentences on the lines that were skipped, and on a unit that was assumed.
    """

    lines: list[TraceLine]
    is_cut: bool
    is_coarse: bool
    last_share: float = 1.0
    notes: Sequence[str] = ()


def read_trace(path: str, count: int, sample: float = 1.0) -> Trace:
    """Read the first ``count`` requests of a file, or of standard input for ``-``.

    Args:
        sample: The share of the keys whose requests are taken.
    Raises:
        InvalidRequest: The file cannot be read, or is no trace. The text names the file, and the line.
    """
    reader = _TraceReader()
    try:
        with ExitStack() as stack:
            file = sys.stdin.buffer if path == "-" else stack.enter_context(Path(path).open("rb"))
            found = _first_requests(reader.lines(stack.enter_context(_open_text(file, stack))), count, sample)
    except InvalidRequest as error:
        raise InvalidRequest(f"{path}: {error}") from None
    except (gzip.BadGzipFile, EOFError, zlib.error, zstandard.ZstdError) as error:
        raise InvalidRequest(f"{path} is a damaged compressed file: {error}") from None
    except OSError as error:
        raise InvalidRequest(f"cannot read {path}: {error.strerror}") from None
    if not found.lines:
        raise InvalidRequest(f"{path} has no requests" + (" of the sampled keys" if sample < 1 else ""))
    return found._replace(notes=reader.notes(found.lines[0].time_s))


def _first_requests(lines: Iterator[tuple[TraceLine, int]], count: int, sample: float) -> Trace:
    taken: list[TraceLine] = []
    left_out, is_cut, is_coarse = 0, False, True
    for line, repeats in lines:
        if (
            sample < 1
            and int.from_bytes(blake2b(line.key.encode(), digest_size=4).digest()) >= sample * 2**32
        ):
            continue
        accepted = min(repeats, count - len(taken))
        taken += [line] * accepted
        is_coarse &= line.time_s.is_integer()
        if accepted < repeats:
            is_cut = True
            # In a coarse trace, count the rest of the last second, to know its rate.
            if not is_coarse or line.time_s != taken[-1].time_s:
                break
            left_out += repeats - accepted
    last = sum(request.time_s == taken[-1].time_s for request in taken)
    taken.sort(key=lambda request: request.time_s)
    return Trace(taken, is_cut, is_coarse, last / (last + left_out) if left_out else 1.0)


def _open_text(file: IO[bytes], stack: ExitStack) -> IO[str]:
    """Open a file as text. It may be compressed by gzip or zstd, and be in UTF-8 or UTF-16."""
    source = stack.enter_context(io.BufferedReader(cast("io.RawIOBase", file)))
    start = source.peek(8)
    for mark, program in _UNSUPPORTED_ARCHIVES.items():
        if start.startswith(mark):
            raise InvalidRequest(
                f"the file is compressed with {program}; decompress it, or save a spreadsheet as CSV"
            )
    if start.startswith(b"\x1f\x8b"):
        source = io.BufferedReader(cast("io.RawIOBase", gzip.GzipFile(fileobj=source)))
    elif start.startswith(b"\x28\xb5\x2f\xfd"):
        unpacked = zstandard.ZstdDecompressor(max_window_size=1 << 31).stream_reader(
            source, read_across_frames=True
        )
        source = io.BufferedReader(cast("io.RawIOBase", unpacked))
    # Keys may be any bytes.
    encoding = "utf-16" if source.peek(2).startswith(UTF16_MARKS) else "utf-8-sig"
    return io.TextIOWrapper(source, encoding, errors="backslashreplace")


def _numbered_lines(text: IO[str]) -> Iterator[tuple[int, str]]:
    """The number and the text of each line that is not blank."""
    for number, whole in enumerate(iter(lambda: text.readline(_LINE_MAX), ""), 1):
        if len(whole) == _LINE_MAX or "\0" in whole:
            raise InvalidRequest(f"line {number} is not CSV text; binary traces are not supported")
        # Concatenated files have further byte order marks.
        line = whole.strip("\ufeff \n")
        if line.strip(DELIMITERS + ' "') and not re.fullmatch('"?sep=."?', line):
            yield number, line


def _cells(line: str, delimiter: str) -> list[str]:
    cells = line.split(delimiter)
    if line.count('"') > 1:
        cells = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))
    return [cell.strip() for cell in cells]


def _split(line: str) -> tuple[str, list[str]]:
    """Split a line at its most frequent delimiter. Returns the delimiter and the cells."""
    delimiter = max(DELIMITERS, key=re.sub(r'"[^"]*"', "", line).count)
    return delimiter, _cells(line, delimiter)


def _column_indexes(header: Sequence[str]) -> dict[str, list[int]]:
    """Find the known columns in a header. Returns the indexes of each column's preferred title."""
    ranks: dict[str, dict[tuple[int, bool], list[int]]] = {}
    for index, (name, unit) in enumerate(map(name_and_unit, header)):
        word = f"{name}_bytes".lstrip("_") if unit == "bytes" and name in ("", "key", "value") else name
        for column, names in _COLUMN_TITLES.items():
            if word in names:
                ranks.setdefault(column, {}).setdefault((names.index(word), bool(unit)), []).append(index)
    return {column: indexes[min(indexes)] for column, indexes in ranks.items()}


def _count_required(cells: Sequence[str]) -> int:
    """How many of the needed columns a line names."""
    return len(_column_indexes(cells).keys() & _REQUIRED_COLUMNS)


def _has_operation(cells: Sequence[str]) -> bool:
    return any(cell.lower() in _OPERATION_BY_WORD for cell in cells)


class _TraceReader:
    """Reads the lines of one file. The first line of the table gives the delimiter and the columns."""

    def __init__(self) -> None:
        self._skipped = Skipped()
        self._times = TimestampParser("")
        self._delimiter = ","
        self._header: list[str] = []
        self._columns: Sequence[str] = _TWITTER_COLUMNS

    def lines(self, text: IO[str]) -> Iterator[tuple[TraceLine, int]]:
        """Yield each parsed line with the number of requests that it stands for."""
        rest = _numbered_lines(text)
        for number, line in chain(self._read_preamble(rest), rest):
            cells = _cells(line, self._delimiter)
            if cells == self._header:
                self._skipped.add("repeated headers", number, line)
            elif line.startswith(_COMMENT) and not self._is_request(cells):
                self._skipped.add("comments", number, line)
            else:
                found, count = self._request(number, cells)
                if not count:
                    self._skipped.add("lines with an op_count of 0", number, line)
                yield found, count

    def notes(self, first_s: float) -> tuple[str, ...]:
        """Notes on the skipped lines and on a guessed unit. ``first_s`` is the first timestamp."""
        notes = self._skipped.notes("the trace")
        unread = [name for name in self._columns if name not in _COLUMN_TITLES and name != "''"]
        if unread and "value_size" not in self._columns:
            listed = ", ".join(unread)[:200]
            notes += (f"Values have 100 bytes, because no column is named value_size. Not read: {listed}.",)
        if self._times.is_guessed and self._times.form != "seconds":
            return (*notes, f"The timestamps were read as Unix times in {self._times.form}.")
        if self._times.is_guessed and self._header and first_s < _UNIX_S_MIN:
            return (*notes, "The timestamps were read as seconds. A column timestamp_ms has milliseconds.")
        return notes

    def _read_preamble(self, lines: Iterator[tuple[int, str]]) -> list[tuple[int, str]]:
        """Read the titles and the header. Returns the first request if there is no header."""
        titles: list[tuple[int, str]] = []
        for number, line in lines:
            self._delimiter, cells = _split(line)
            if _count_required(cells) == len(_REQUIRED_COLUMNS):
                self._read_header(number, cells)
                return []
            if line.startswith(_COMMENT):
                self._skipped.add("comments", number, line)
            elif (len(cells) > 2 and _has_operation(cells)) or len(titles) == _TITLES_MAX:
                self._check_titles(titles, is_request=_has_operation(cells))
                if len(cells) == len(_RECORDED_COLUMNS) and _has_operation(cells[5:6]) and cells[-1]:
                    self._columns = _RECORDED_COLUMNS
                return [(number, line)]
            else:
                titles.append((number, line))
                self._skipped.add("titles", number, line)
        self._check_titles(titles, is_request=False)
        return []

    def _check_titles(self, titles: Sequence[tuple[int, str]], *, is_request: bool) -> None:
        """Raise InvalidRequest if a title is really a broken header or request, or no request follows."""
        for number, line in titles:
            delimiter, cells = _split(line)
            filled = sum(map(bool, cells))
            if filled > 2 and cells[0][:1].isdigit():
                self._delimiter = delimiter
                self._request(number, cells)
            elif _count_required(cells) > 1 or filled + _count_required(cells) > _TITLE_CELLS_MAX:
                self._read_header(number, cells)
        if titles and not is_request:
            number, line = titles[0]
            cause = "is neither a header nor a request with commas, semicolons or tabs between its cells"
            raise InvalidRequest(f"line {number} {cause}: {quoted(line)}")

    def _read_header(self, number: int, cells: list[str]) -> None:
        indexes = _column_indexes(cells)
        for name in _REQUIRED_COLUMNS:
            if len(indexes.get(name, ())) != 1:
                has = ", ".join(cells)[:200]
                raise InvalidRequest(
                    f"line {number}: the header needs exactly one column {name!r}, but has {has}"
                )
        names = {found[0]: name for name, found in indexes.items()}
        self._header = cells
        self._columns = [names.get(index, quoted(cell)) for index, cell in enumerate(cells)]
        unit = name_and_unit(cells[indexes["timestamp"][0]])[1]
        self._times = TimestampParser(unit if unit in UNITS_PER_S else "")

    def _request(self, number: int, cells: list[str]) -> tuple[TraceLine, int]:
        try:
            return self._parse_line(self._cells_by_column(cells))
        except InvalidRequest as error:
            raise InvalidRequest(f"line {number}: {error}") from None

    def _is_request(self, cells: Sequence[str]) -> bool:
        """Whether a line that begins with "#" is a request. A key or a client's name may begin so."""
        if self._columns[0] in ("timestamp", "operation", *_NUMBER_COLUMNS):
            return False
        named = dict(zip(self._columns, cells, strict=False))
        return _has_operation(cells[1:]) or named.get("timestamp", "")[:1].isdigit()

    def _cells_by_column(self, cells: list[str]) -> dict[str, str]:
        columns = self._columns
        while len(cells) > len(columns) and not cells[-1] and not _has_operation(cells[-2:-1]):
            cells.pop()
        if columns is _TWITTER_COLUMNS and len(cells) > len(columns):
            # Some of Twitter's keys have commas.
            cells = [cells[0], self._delimiter.join(cells[1:-5]), *cells[-5:]]
        if len(cells) > len(columns):
            raise InvalidRequest(
                f"expected {len(columns)} columns, got {len(cells)}; quote cells that contain "
                f"{self._delimiter!r}"
            )
        if any(name in _COLUMN_TITLES for name in columns[len(cells) :]):
            advice = "" if self._header else "; other columns need a header"
            if cells[-1].startswith('"'):
                advice = "; a cell in quotes must end in its line"
            raise InvalidRequest(
                f"expected {len(columns)} columns ({', '.join(columns)}), got {len(cells)}{advice}"
            )
        return dict(zip(columns, cells, strict=False))

    def _parse_line(self, cells: dict[str, str]) -> tuple[TraceLine, int]:
        operation = _OPERATION_BY_WORD.get(cells["operation"].lower())
        if operation is None:
            raise InvalidRequest(
                f"the operation {quoted(cells['operation'])} is not one of {', '.join(OPERATIONS)}"
            )
        time_s = self._times.seconds(cells["timestamp"])
        key, client, site = (cells.get(name, "") for name in ("key", "client_id", "site"))
        if not key:
            raise InvalidRequest("the key is empty")
        key_bytes, value_bytes, count = (
            whole_number(name, cells.get(name, ""), default)
            for name, default in zip(_NUMBER_COLUMNS, (len(key), 100, 1), strict=True)
        )
        return TraceLine(time_s, key, key_bytes, value_bytes, client, operation, site), count
