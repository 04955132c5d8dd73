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
from sadik.sim.exact.steps import STRONG_BUCKET
from sadik.sim.history import Fault, History, Operation, Setup
from sadik.sim.inner_records import Holding
from sadik.sim.records.recording import key_in
from sadik.sim.records.words import fault_words, text
from sadik.study.histories import strong_requests
from sadik.study.histories.accesses import Access, by_key, of_run
from sadik.study.histories.reads import Lag, lags, unwritten

_UNWRITTEN_NOTE: Final = "No write of this value had begun, apart from writes that were refused."
_STRONG_NOTE: Final = (
    "This key is in a strongly consistent bucket. The page shows only its requests, without labels."
)


def page_of(run: History, keys: Sequence[bytes] = ()) -> str:
    """Render the timeline of a run as HTML, for the given keys or for all.

    Raises:
        InvalidRequest: The run has nothing to show, or no request for such a key.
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
    """The JSON data of the timeline. None means never.

    Times are ms since the start of a simulated program, or else since the first request.
    """
    requests_by_key: dict[bytes, list[_TimelineRequest]] = {}
    for key, request in _requests(run):
        requests_by_key.setdefault(key, []).append(request)
    if missing := [key for key in keys if key not in requests_by_key]:
        raise InvalidRequest(f"has no request for the key {missing[0].decode(errors='replace')!r}")
    setup, zero_ms = run.setup, run.setup.start_ms
    if zero_ms < 0:
        if not requests_by_key:
            raise InvalidRequest("has no reads or writes")
        zero_ms = min(request.start_ms for requests in requests_by_key.values() for request in requests)

    def at(time_ms: float) -> float | None:
        return None if time_ms < 0 else round(time_ms - zero_ms, 3)

    held: dict[bytes, list[Holding]] = {}
    for holding in sorted(run.holdings, key=lambda holding: holding.at_ms):
        held.setdefault(holding.key, []).append(holding)
    sent: dict[str, list[list[Any]]] = {}
    of_programs: list[list[Any]] = []
    for message in sorted(run.messages, key=lambda sent_message: sent_message.sent_ms):
        row = [at(message.sent_ms), at(message.arrived_ms), message.sender, message.receiver, message.text]
        if message.kind == "program":
            of_programs.append(row)
        elif message.sender in setup.nodes and message.receiver in setup.nodes:
            for name in dict.fromkeys(message.keys):
                sent.setdefault(name, []).append(row)
    found, sites = of_run(run), dict(zip(setup.nodes, setup.sites, strict=False))
    accesses = by_key(found.accesses)
    remarks = {
        key: f"Stale reads may lack their label: {gap.cause}." for gap in found.gaps for key in gap.keys
    }
    strong_keys = {
        key_in(STRONG_BUCKET, key.encode())
        for request in run.exact
        for key in strong_requests.keys_of(request)
    }
    pages: list[dict[str, Any]] = []
    for key in keys or requests_by_key:
        own = accesses.get(key, [])
        marks: dict[int, dict[str, Any]] = {
            read.number: {"label": "unwritten value", "why": _UNWRITTEN_NOTE, "missed": None}
            for read in unwritten(own)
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
                *(at(request.start_ms), at(request.end_ms), setup.client_name(request.client), request.node),
                *(request.words, request.is_read, marks.get(request.number)),
            ]
            for request in sorted(requests_by_key[key], key=lambda request: request.start_ms)
        ]
        holdings = [
            [at(holding.at_ms), holding.node, len(holding.values), holding.text]
            for holding in held.get(key, [])
        ]
        pages.append(
            {
                "key": text(key),
                "stale": len(marks),
                "remark": remarks.get(key, _STRONG_NOTE if key in strong_keys else ""),
                "requests": requests,
                "messages": sent.get(text(key), []),
                "holdings": holdings,
            }
        )
    labels = Counter(row[-1]["label"] for page in pages for row in page["requests"] if row[-1])
    sites |= {name: site for name, site in setup.programs.items() if site}
    machines = [
        *dict.fromkeys([*setup.nodes, *setup.programs, *(name for row in of_programs for name in row[2:4])])
    ]
    site_order = [*sites.values(), None]
    return {
        "title": _title(setup),
        "origin": setup.profile if setup.profile.startswith("seed ") else "",
        "summary": _summary(setup, labels),
        # Group the machines by site.
        "nodes": sorted(machines, key=lambda machine: site_order.index(sites.get(machine))),
        "programs": [machine for machine in machines if machine not in setup.nodes],
        "program_messages": of_programs,
        "in_seconds": setup.start_ms >= 0,
        "failure": [at(setup.failed_ms), setup.failure] if setup.failure else None,
        "sites": sites,
        "faults": [
            [at(fault.start_ms), at(fault.end_ms), fault.nodes, _format_fault(fault)] for fault in run.faults
        ],
        "keys": sorted(pages, key=lambda page: (-page["stale"], -len(page["requests"]))),
    }


def _requests(run: History) -> Iterator[tuple[bytes, _TimelineRequest]]:
    """Yield (key, request) for each key of each request of a run."""
    for operation in run.operations:
        yield (
            operation.key,
            _TimelineRequest(
                operation.start_ms,
                operation.end_ms,
                operation.client,
                operation.node,
                _format_operation(operation),
                not operation.writes,
                operation.number,
            ),
        )
    for strong_request in run.exact:
        request = _TimelineRequest(
            strong_request.start_ms,
            strong_request.end_ms,
            strong_request.client,
            strong_request.node,
            strong_requests.format_request(strong_request),
            strong_requests.is_read(strong_request),
        )
        yield from (
            (key_in(STRONG_BUCKET, key.encode()), request) for key in strong_requests.keys_of(strong_request)
        )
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
    sentences = [f"The cluster has {_plural(len(setup.nodes), 'node')}{where}."] if setup.nodes else []
    if setup.n and setup.r and setup.w:
        sentences.append(
            f"A key has {_plural(setup.n, 'replica')}. "
            f"By default a read waits for {setup.r} of them, and a write for {setup.w}."
        )
    if setup.bug:
        sentences.append(f'The bug "{setup.bug}" was injected.')
    if labels:
        sentences.append(
            f"The page labels {' and '.join(_plural(count, name) for name, count in labels.items())}."
        )
    return " ".join(sentences)


def _plural(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def _first_missed(lag: Lag) -> Access:
    return min(lag.missed, key=lambda write: write.end)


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
    sentences = [f"The {what} by {write.client} was acknowledged {lag.age:.1f} ms earlier."]
    newer = {
        access.value
        for access in accesses
        if access.kind == "write" and (access is write or access.start >= write.end)
    }
    newer.difference_update(read.seen or (None,))

    def newer_write(holding: Holding) -> str:
        """Say whether a node holds the missed write ("it"), "a later write", or neither ("")."""
        found = newer.intersection(holding.values or (None,)) if holding.at_ms >= write.start else set()
        return "it" if write.value in found else "a later write" if found else ""

    def named(node: str) -> str:
        return f"{node} at {sites[node]}" if sites and node in sites else node

    has = {holding.node: newer_write(holding) for holding in holdings if holding.at_ms <= read.start}
    for node in sorted({holding.node for holding in holdings}):
        later = (
            holding
            for holding in holdings
            if holding.node == node and holding.at_ms > read.start and newer_write(holding)
        )
        if has.get(node):
            sentences.append(f"{named(node)} had {has[node]}.")
        elif (got := next(later, None)) is None:
            sentences.append(f"{named(node)} did not get it in this file.")
        else:
            sentences.append(
                f"{named(node)} got {newer_write(got)} {got.at_ms - read.start:.1f} ms after the read began."
            )
    sentences.append(f"The client asked {named(read.node)}.")
    sentences += [
        f"Fault: {_format_fault(fault)}."
        for fault in faults
        if fault.start_ms <= read.end and fault.until_ms >= write.start
    ]
    return " ".join(sentences)


def _result(request: Operation | TypedRequest | QueueRequest, shown: Sequence[bytes], shows: bool) -> str:
    if request.outcome != "done":
        return f"{request.outcome} ({request.reason})" if request.reason else request.outcome
    return (" | ".join(map(text, shown)) or "nil") if shows else "OK"


def _format_operation(operation: Operation) -> str:
    answer = _result(operation, [seen.value for seen in operation.values], not operation.writes)
    if operation.words:
        return f"{operation.words}: {'done' if operation.builds and operation.outcome == 'done' else answer}"
    verb = (
        "DEL"
        if operation.deletes
        else operation.kind.upper()
        if operation.builds
        else "SET"
        if operation.writes
        else "GET"
    )
    return f"{verb} {text(operation.value)}: {answer}" if operation.value else f"{verb}: {answer}"


def _format_fault(fault: Fault) -> str:
    return fault_words(fault.kind, fault.nodes, fault.others, fault.detail)
