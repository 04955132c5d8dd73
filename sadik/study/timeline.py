"""Turns a run file into an interactive HTML timeline. ``timeline.html`` draws this module's data."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from importlib.resources import files
from typing import Any, Final, NamedTuple

from sadik.errors import InvalidRequest
from sadik.sim.clients.changes import TypedRequest, command_of
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.exact.steps import EXACT
from sadik.sim.history import Fault, History, Operation, Setup
from sadik.sim.inner_records import Holding
from sadik.sim.records.recording import key_in
from sadik.sim.records.words import fault_words, text
from sadik.study.histories import exact
from sadik.study.histories.accesses import Access, by_key, of_run
from sadik.study.histories.reads import Lag, lags, unwritten

_UNWRITTEN_NOTE: Final = (
    "No write that counts has begun to write this value. A write that was refused does not count."
)
_EXACT_NOTE: Final = (
    "This key is in an exact bucket. The page has only its requests, and labels none of them."
)


def page_of(run: History, keys: Sequence[bytes] = ()) -> str:
    """Render the timeline of a run as HTML, for the given keys or for all.

    Raises:
        InvalidRequest: The run has no request, or none of such a key.
    """
    # Escape "<", so that no value can close the <script> element.
    data = json.dumps(data_of(run, keys), separators=(",", ":")).replace("<", "\\u003c")
    return files("sadik.study").joinpath("timeline.html").read_text("utf-8").replace("RUN_DATA", data)


class _TimelineRequest(NamedTuple):
    """A request of any kind, for the page of one of its keys.

    Attributes:
        number: The number of its ``Operation``; -1 for other requests.
    """

    start_ms: float
    end_ms: float
    client: int
    node: str
    words: str
    is_read: bool
    number: int = -1


def data_of(run: History, keys: Sequence[bytes] = ()) -> dict[str, Any]:
    """The JSON data of the timeline. Times are ms since the first request, and None means never."""
    asked: dict[bytes, list[_TimelineRequest]] = {}
    for key, request in _requests(run):
        asked.setdefault(key, []).append(request)
    if missing := [key for key in keys if key not in asked]:
        raise InvalidRequest(f"has no request of the key {missing[0].decode(errors='replace')!r}")
    if not asked:
        raise InvalidRequest("has no reads or writes")
    zero_ms, setup = min(one.start_ms for some in asked.values() for one in some), run.setup

    def at(time_ms: float) -> float | None:
        return None if time_ms < 0 else round(time_ms - zero_ms, 3)

    held: dict[bytes, list[Holding]] = {}
    for holding in sorted(run.holdings, key=lambda one: one.at_ms):
        held.setdefault(holding.key, []).append(holding)
    sent: dict[str, list[list[Any]]] = {}
    for one in sorted(run.messages, key=lambda one: one.sent_ms):
        if one.sender in setup.nodes and one.receiver in setup.nodes:
            for name in dict.fromkeys(one.keys):
                sent.setdefault(name, []).append(
                    [at(one.sent_ms), at(one.arrived_ms), one.sender, one.receiver, one.text]
                )
    found, sites = of_run(run), dict(zip(setup.nodes, setup.sites, strict=False))
    accesses = by_key(found.accesses)
    remarks = {
        key: f"Stale reads may lack their label: {gap.cause}." for gap in found.gaps for key in gap.keys
    }
    exact_keys = {key_in(EXACT, key.encode()) for one in run.exact for key in exact.keys_of(one)}
    pages: list[dict[str, Any]] = []
    for key in keys or asked:
        own = accesses.get(key, [])
        marks: dict[int, dict[str, Any]] = {
            one.number: {"label": "unwritten value", "why": _UNWRITTEN_NOTE, "missed": None}
            for one in unwritten(own)
        }
        for lag in lags(own):
            why = reason(lag, own, held.get(key, []), run.faults, sites)
            marks[lag.read.number] = {
                "label": "stale read",
                "why": why,
                "missed": at(_first_missed(lag).start),
            }
        requests = [
            [
                *(at(one.start_ms), at(one.end_ms), setup.client_name(one.client), one.node),
                *(one.words, one.is_read, marks.get(one.number)),
            ]
            for one in sorted(asked[key], key=lambda one: one.start_ms)
        ]
        holdings = [[at(one.at_ms), one.node, len(one.values), one.text] for one in held.get(key, [])]
        pages.append(
            {
                "key": text(key),
                "stale": len(marks),
                "remark": remarks.get(key, _EXACT_NOTE if key in exact_keys else ""),
                "requests": requests,
                "messages": sent.get(text(key), []),
                "holdings": holdings,
            }
        )
    labels = Counter(row[-1]["label"] for page in pages for row in page["requests"] if row[-1])
    return {
        "title": _title(setup),
        "origin": setup.profile if setup.profile.startswith("seed ") else "",
        "summary": _summary(setup, labels),
        # The nodes of a site stand together.
        "nodes": sorted(setup.nodes, key=lambda node: setup.sites.index(sites[node]) if node in sites else 0),
        "sites": sites,
        "faults": [[at(one.start_ms), at(one.end_ms), one.nodes, _format_fault(one)] for one in run.faults],
        "keys": sorted(pages, key=lambda page: (-page["stale"], -len(page["requests"]))),
    }


def _requests(run: History) -> Iterator[tuple[bytes, _TimelineRequest]]:
    """Yield (key, request) for each key of each request of a run."""
    for one in run.operations:
        yield (
            one.key,
            _TimelineRequest(
                one.start_ms,
                one.end_ms,
                one.client,
                one.node,
                _format_operation(one),
                not one.writes,
                one.number,
            ),
        )
    for it in run.exact:
        request = _TimelineRequest(
            it.start_ms, it.end_ms, it.client, it.node, exact.told(it), exact.is_read(it)
        )
        yield from ((key_in(EXACT, key.encode()), request) for key in exact.keys_of(it))
    for change in run.changes:
        shown = [b" ".join(pair).strip() for pair in change.shown]
        words = f"{' '.join(map(text, command_of(change)))}: {_result(change, shown, change.verb == 'look')}"
        yield (
            change.key,
            _TimelineRequest(
                change.start_ms, change.end_ms, change.client, change.node, words, change.verb == "look"
            ),
        )
    for job in run.queued:
        words = f"{' '.join(map(text, job.command()))}: {_result(job, job.jobs, job.verb != 'push')}"
        yield (
            job.key,
            _TimelineRequest(job.start_ms, job.end_ms, job.client, job.node, words, job.verb == "browse"),
        )


def _title(setup: Setup) -> str:
    if setup.title:
        return setup.title
    if setup.profile.startswith("seed "):
        # A testbed's history has its seed and its point in the field ``profile``.
        return f"A simulated cluster of {_plural(len(setup.nodes), 'node')} under load"
    return f"The run of seed {setup.seed}" + (f" with the profile {setup.profile}" if setup.profile else "")


def _summary(setup: Setup, labels: Mapping[str, int]) -> str:
    """Describe the cluster, the planted bug, and the numbers of labelled reads."""
    sites = list(dict.fromkeys(setup.sites))
    where = f" at the sites {', '.join(sites[:-1])} and {sites[-1]}" if len(sites) > 1 else ""
    told = [f"The cluster has {_plural(len(setup.nodes), 'node')}{where}."]
    if setup.n and setup.r and setup.w:
        told.append(
            f"A key has {_plural(setup.n, 'replica')}. "
            f"By default a read waits for {setup.r} of them, and a write for {setup.w}."
        )
    if setup.bug:
        told.append(f'The bug "{setup.bug}" is planted.')
    if labels:
        told.append(
            f"The page labels {' and '.join(_plural(count, name) for name, count in labels.items())}."
        )
    return " ".join(told)


def _plural(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def _first_missed(lag: Lag) -> Access:
    return min(lag.missed, key=lambda one: one.end)


def reason(
    lag: Lag,
    accesses: Sequence[Access],
    holdings: Sequence[Holding],
    faults: Sequence[Fault],
    sites: Mapping[str, str] | None = None,
) -> str:
    """Explain a stale read: when each node got the missed write, and which faults were active."""
    read, write = lag.read, _first_missed(lag)
    what = "delete" if write.value is None else f'write of "{text(write.value)}"'
    told = [f"The {what} by {write.client} was acknowledged {lag.age:.1f} ms earlier."]
    newer = {
        one.value for one in accesses if one.kind == "write" and (one is write or one.start >= write.end)
    }
    newer.difference_update(read.seen or (None,))

    def news(one: Holding) -> str:
        """Say whether a node holds the missed write ("it"), "a later write", or neither ("")."""
        found = newer.intersection(one.values or (None,)) if one.at_ms >= write.start else set()
        return "it" if write.value in found else "a later write" if found else ""

    def named(node: str) -> str:
        return f"{node} at {sites[node]}" if sites and node in sites else node

    has = {one.node: news(one) for one in holdings if one.at_ms <= read.start}
    for node in sorted({one.node for one in holdings}):
        later = (one for one in holdings if one.node == node and one.at_ms > read.start and news(one))
        if has.get(node):
            told.append(f"{named(node)} had {has[node]}.")
        elif (got := next(later, None)) is None:
            told.append(f"{named(node)} did not get it in this file.")
        else:
            told.append(
                f"{named(node)} got {news(got)} {got.at_ms - read.start:.1f} ms after the read began."
            )
    told.append(f"The client asked {named(read.node)}.")
    told += [
        f"Fault: {_format_fault(one)}."
        for one in faults
        if one.start_ms <= read.end and one.until_ms >= write.start
    ]
    return " ".join(told)


def _result(one: Operation | TypedRequest | QueueRequest, shown: Sequence[bytes], shows: bool) -> str:
    if one.outcome != "done":
        return f"{one.outcome} ({one.reason})" if one.reason else one.outcome
    return (" | ".join(map(text, shown)) or "nil") if shows else "OK"


def _format_operation(one: Operation) -> str:
    answer = _result(one, [seen.value for seen in one.values], not one.writes)
    if one.words:
        return f"{one.words}: {'done' if one.builds and one.outcome == 'done' else answer}"
    verb = "DEL" if one.deletes else one.kind.upper() if one.builds else "SET" if one.writes else "GET"
    return f"{verb} {text(one.value)}: {answer}" if one.value else f"{verb}: {answer}"


def _format_fault(one: Fault) -> str:
    return fault_words(one.kind, one.nodes, one.others, one.detail)
