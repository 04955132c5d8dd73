"""Reads a history: a run file, Jepsen's EDN or log lines, or the EDN of Porcupine's key-value tests."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import accumulate, islice
from math import inf, nextafter
from operator import itemgetter
from typing import Any, Final, NamedTuple

from sadik.decoding import text_of
from sadik.errors import InvalidRequest
from sadik.study.histories.accesses import (
    Access,
    Accesses,
    Kind,
    is_cut_short,
    of_run,
    read_run,
    without_effect,
)

_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*"|;[^\n]*|#\{|[\[\](){}]|[^\s,\[\](){}";]+|"')
_LOG_OPERATION: Final = re.compile(r"(?:^|\s)(\S+)\s+(:(?:invoke|ok|fail|info))\s+(\S+)\s*([^\t]*)")
_EVENT_KEYWORD: Final = re.compile(r"(?<!\S):(?:invoke|ok|fail)\b(?!-)")
_TIME: Final = re.compile(r"-?\d{1,20}(\.\d{1,20})?([eE][+-]?\d{1,2})?")
_BIG_INTEGER: Final = re.compile(r"-?\d+N")
_NEMESIS: Final = (":nemesis", "nemesis", '"nemesis"')
_CLOSING: Final = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_KINDS: Final[dict[str, Kind]] = {
    ":read": "read",
    ":get": "read",
    ":write": "write",
    ":put": "write",
    ":cas": "cas",
    ":append": "append",
}
_DEPTH_MAX: Final = 100

Event = tuple[int, dict[str, Any]]
"""One event of a history: its line number, and its EDN map."""


def read_history(data: bytes) -> Accesses:
    """Detect the format of a history file, and parse it.

    Raises:
        InvalidRequest: The file is no history. The caller adds the file's name to the message.
    """
    text = text_of(data).replace("\r\n", "\n")
    if re.match(r'\s*\[\s*"', text):
        history = of_run(read_run(text))
        history.notes += ["The last line is truncated and was ignored."] * is_cut_short(text)
    elif re.match(r'[\s\[]*\{\s*"[^"\n]*"\s*:\s*["\d\[{n]', text):
        raise InvalidRequest(
            "contains JSON objects; the history of another store must be EDN or a Jepsen log"
        )
    elif re.match(r"(?:\s|;[^\n]*\n|[\[(]|#[\w./-]+)*+\{", text):
        history = _pair_events(list(_edn_events(text)))
    else:
        events = list(_log_events(text))
        history = _pair_events(events)
        if others := sum(bool(line.strip()) for line in text.split("\n")) - len(events):
            history.notes.append(f"Log lines that are not operations were ignored: {others:,}.")
    if not (history.accesses or history.exact or history.gaps):
        raise InvalidRequest("contains no reads or writes in run file, Jepsen or Porcupine format")
    return history


def _parse_edn(text: str, line: int = 1) -> Iterator[tuple[int, Any]]:
    """Parse EDN, and yield each outermost map and each other top-level form with its line number.

    Atoms stay text, and nil becomes None.
    """
    open_forms: list[tuple[str, int, list[Any]]] = []
    maps = position = 0
    for match in _TOKEN.finditer(text):
        token, line, position = match[0], line + text.count("\n", position, match.start()), match.start()
        form: Any = None if token == "nil" else token[:-1] if _BIG_INTEGER.fullmatch(token) else token
        began = line
        if token in _CLOSING:
            if len(open_forms) == _DEPTH_MAX:
                raise InvalidRequest(f"line {line}: nesting is too deep")
            open_forms.append((token, line, []))
            maps += token == "{"
            continue
        if token.startswith("#_"):
            raise InvalidRequest(f"line {line}: the EDN discard marker #_ is not supported")
        if token[0] in ";#":
            # A comment, or the tag of a record.
            continue
        if token == '"' or (token in "])}" and (not open_forms or _CLOSING[open_forms[-1][0]] != token)):
            raise InvalidRequest(f"line {line}: unmatched {token}")
        if token in "])}":
            opening, began, form = open_forms.pop()
            if opening == "{":
                maps -= 1
                if len(form) % 2:
                    raise InvalidRequest(f"line {began}: map key without a value")
                # The order within a map or a set means nothing, and must not tell two values apart.
                form = dict(sorted(zip(map(str, form[::2]), form[1::2], strict=True), key=itemgetter(0)))
            elif opening == "#{" and form:
                form = tuple(sorted(form, key=str))
        if open_forms and (maps or not isinstance(form, dict)):
            open_forms[-1][2].append(form)
        else:
            yield began, form
    if open_forms:
        raise InvalidRequest(f"line {open_forms[-1][1]}: unclosed {open_forms[-1][0]}")


def _edn_events(text: str) -> Iterator[Event]:
    for line, form in _parse_edn(text):
        if isinstance(form, dict):
            yield line, form
        elif form != []:
            # A vector around the maps is empty here, because its maps were yielded one by one.
            raise InvalidRequest(f"line {line}: expected an operation map")


def _log_events(text: str) -> Iterator[Event]:
    unclear, count = 0, 0
    for number, line in enumerate(text.split("\n"), 1):
        if found := _LOG_OPERATION.search(line):
            event = {":process": found[1], ":type": found[2], ":f": found[3]}
            if found[1] not in _NEMESIS:
                event.update((":value", form) for _, form in islice(_parse_edn(found[4], number), 1))
            count += 1
            yield number, event
        elif "{" not in line and _EVENT_KEYWORD.search(line.partition(" - ")[2][:20]):
            unclear = unclear or number
    if count and unclear:
        raise InvalidRequest(f"line {unclear}: invalid operation: expected PROCESS :TYPE :F VALUE")


def _pair_events(events: list[Event]) -> Accesses:
    """Join each invocation with its completion."""
    for line, event in events:
        if event.get(":process") is None or _is_collection(event[":process"]):
            raise InvalidRequest(f"line {line}: missing or invalid :process")
    clients = [event for event in events if event[1][":process"] not in _NEMESIS]
    times = _times(clients)
    waiting: dict[str, tuple[int, float, dict[str, Any]]] = {}
    latest: dict[str, float] = {}
    calls: list[_Invocation] = []
    for index, (line, event) in enumerate(clients):
        client, outcome = event[":process"], event.get(":type")
        at = times[index] if times else index
        if outcome not in (":invoke", ":ok", ":fail", ":info"):
            raise InvalidRequest(
                f"line {line}: invalid :type {outcome}; expected :invoke, :ok, :fail or :info"
            )
        if (outcome == ":invoke") == (client in waiting):
            state = (
                "invokes an operation while its previous one is pending"
                if client in waiting
                else "completes an operation that it never invoked"
            )
            raise InvalidRequest(f"line {line}: process {client} {state}")
        if at < latest.get(client, -inf):
            raise InvalidRequest(f"line {line}: the :time of process {client} goes backwards")
        latest[client] = at
        if outcome == ":invoke":
            waiting[client] = (line, at, event)
            continue
        began, start, asked = waiting.pop(client)
        for name in (":f", ":key"):
            if event.get(name, asked.get(name)) != asked.get(name):
                raise InvalidRequest(f"line {line}: {name} does not match the invocation on line {began}")
        if outcome != ":fail":
            calls.append(
                _Invocation(began, start, asked, *((at, event) if outcome == ":ok" else (inf, None)))
            )
    calls += [_Invocation(line, start, asked, inf, None) for line, start, asked in waiting.values()]
    counting = [call for call in calls if call.kind != "read" or call.completion is not None]
    accesses = [_access(call) for call in counting]
    _check_consistent_forms(counting, accesses)
    notes = without_effect(sum(event[":type"] == ":invoke" for _, event in clients) - len(counting))
    if len(events) > len(clients):
        notes.append(f"Nemesis lines were ignored: {len(events) - len(clients):,}.")
    return Accesses(sorted(accesses, key=lambda access: access.start), bool(times), notes=notes)


def _times(events: list[Event]) -> list[float]:
    """The milliseconds from the first event to each event; empty unless all events have a :time.

    Equal times are moved apart in the order of their lines.
    """
    if not all(_TIME.fullmatch(str(event.get(":time"))) for _, event in events):
        return []
    given = [Decimal(event[":time"]) for _, event in events]
    order = sorted(range(len(given)), key=given.__getitem__)
    rising = accumulate(
        (float((given[index] - given[order[0]]) / 1_000_000) for index in order),
        lambda before, at: max(at, nextafter(before, inf)),
    )
    return [at for _, at in sorted(zip(order, rising, strict=True))]


class _Invocation(NamedTuple):
    """One operation: the map that invoked it, and the map that completed it if that is :ok."""

    line: int
    start: float
    asked: dict[str, Any]
    end: float
    completion: dict[str, Any] | None

    @property
    def kind(self) -> Kind:
        name = self.asked.get(":f")
        if str(name) not in _KINDS:
            raise InvalidRequest(f"line {self.line}: unknown :f {name}; available: {', '.join(_KINDS)}")
        return _KINDS[str(name)]

    @property
    def has_pair(self) -> bool:
        """Whether the :value is [key value], as in Jepsen's tests of independent keys."""
        given: Any = self.asked.get(":value")
        return ":key" not in self.asked and _is_pair(given) and (self.kind != "cas" or _is_pair(given[1]))

    @property
    def values(self) -> Sequence[Any]:
        """The value that the operation found, and the value that it wrote."""
        value: Any = (self.completion or {} if self.kind == "read" else self.asked).get(":value")
        if self.has_pair:
            value = value[1]
        return value if self.kind == "cas" else (value, None) if self.kind == "read" else (None, value)


def _access(call: _Invocation) -> Access:
    line, asked, completion, kind = call.line, call.asked, call.completion or {}, call.kind
    if ":value" not in (completion if kind == "read" else asked):
        raise InvalidRequest(
            f"line {line}: missing :value in the {'completion' if kind == 'read' else 'invocation'} of "
            f"{asked[':f']}"
        )
    key, given, answer = asked.get(":key", "register"), asked.get(":value"), completion.get(":value")
    value: Any = answer if kind == "read" else given
    if kind != "read" and answer not in (None, given) and (kind == "cas" or given is None):
        raise InvalidRequest(
            f"line {line}: :value differs between the invocation and completion of {asked[':f']}"
        )
    if call.has_pair:
        if not _is_pair(value) or value[0] != asked[":value"][0]:
            raise InvalidRequest(
                f"line {line}: invalid completion: expected [key value] with the key of the invocation"
            )
        key, value = value
    if kind == "cas" and not _is_pair(value):
        raise InvalidRequest(f"line {line}: invalid :cas value: expected [old new]")
    seen, written = call.values
    if kind == "append" and not str(written).startswith('"'):
        raise InvalidRequest(f"line {line}: cannot append {written or 'nil'}: expected a string")
    shown, client = (
        _value_bytes(seen),
        f"p{asked[':process']}" if asked[":process"].isdigit() else asked[":process"],
    )
    return Access(
        line,
        client,
        _value_bytes(key) or b"",
        kind,
        call.start,
        call.end,
        _value_bytes(written),
        (shown,) if shown else (),
    )


def _check_consistent_forms(calls: list[_Invocation], accesses: list[Access]) -> None:
    """Refuse a history whose operations use keys or values in inconsistent forms."""
    lines = {call.has_pair or ":key" in call.asked: call.line for call in reversed(calls)}
    if len(lines) > 1:
        raise InvalidRequest(
            f"inconsistent operations: line {lines[True]} has a key, but line {lines[False]} does not"
        )
    if not any(_is_collection(call.values[1]) for call in calls):
        for call in calls:
            if _is_collection(call.values[0]):
                hint = "" if call.has_pair else "; a read of a key is invoked with [key nil]"
                raise InvalidRequest(
                    f"line {call.line}: read returned a collection, but the history writes only scalar "
                    f"values{hint}"
                )
    if any(access.value and access.value.startswith(b":") for access in accesses):
        return
    for access in accesses:
        if access.seen and access.seen[0].startswith(b":"):
            word = access.seen[0].decode()
            raise InvalidRequest(
                f"line {access.number}: read returned the keyword {word}; expected nil for an absent key"
            )


def _is_collection(form: Any) -> bool:
    return isinstance(form, list | dict | tuple)


def _is_pair(form: Any) -> bool:
    return isinstance(form, list) and len(form) == 2


def _value_bytes(form: Any) -> bytes | None:
    """Convert an EDN value to bytes. Both nil and Porcupine's empty string become None."""
    text = "" if form is None else str(form)
    return (text[1:-1] if text.startswith('"') else text).encode() or None
