"""Checks a run file's requests to a strongly consistent bucket for linearizability.

It uses the simulator's own sequential model and search, and formats counter-examples.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from sadik.sim.checkers.linearizability import groups_of, search
from sadik.sim.exact import model
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History


class RequestGroup(NamedTuple):
    """Requests that share keys, and therefore need one common linearization.

    Attributes:
        is_linearizable: None if the search gave up.
        stuck: The first request that is missing from the longest valid order found.
    """

    requests: Sequence[ExactRequest]
    skew_ms: float
    is_linearizable: bool | None
    stuck: ExactRequest | None

    @property
    def keys(self) -> int:
        return len({key for request in self.requests for key in keys_of(request)})

    @property
    def reads(self) -> int:
        return sum(request.outcome == "done" and not all(_write_flags(request)) for request in self.requests)


def keys_of(request: ExactRequest) -> list[str]:
    """The keys of a request, each once."""
    return list(dict.fromkeys(key for command in request.commands for key in model.keys_of(command.split())))


def is_read(request: ExactRequest) -> bool:
    """Whether no command of a request writes."""
    return not any(_write_flags(request))


def _write_flags(request: ExactRequest) -> list[bool]:
    return [model.writes(command.split()) for command in request.commands]


def judged(requests: Sequence[ExactRequest], skew_ms: float) -> list[RequestGroup]:
    """Group the requests by shared keys, and check each group. They must be sorted by start."""
    groups = []
    for own in groups_of(requests):
        stuck, _, is_sure = search(own, skew_ms)
        groups.append(RequestGroup(own, skew_ms, stuck is None if is_sure else None, stuck))
    return groups


def example(group: RequestGroup) -> list[ExactRequest]:
    """A counter-example from a group that is not linearizable.

    It has all writes up to the failure, and the earlier reads only if the failure needs them.
    """
    stuck = group.stuck
    assert stuck is not None, "the group must not be linearizable"
    begun = [request for request in group.requests if request.start_ms <= stuck.end_ms]
    until = [
        request if request.end_ms <= stuck.end_ms else replace(request, outcome="unknown", replies=None)
        for request in begun
        if request.end_ms <= stuck.end_ms or not is_read(request)
    ]
    for candidate in ([request for request in until if request is stuck or not is_read(request)], until):
        found = search(candidate, group.skew_ms)
        if found.stuck is not None and found.is_sure:
            return candidate
    return list(group.requests)


def format_request(request: ExactRequest) -> str:
    """Format the commands of a request with its replies or its outcome."""
    answer: str
    if request.replies is None:
        answer = "OK" if request.outcome == "done" else request.outcome
    else:
        answer = "; ".join(
            "nil" if reply is None else reply if isinstance(reply, str) else json.dumps(reply)
            for reply in request.replies
        )
    watch = f"WATCH {request.watched[0]}; " if request.watched else ""
    return f"{watch}{'; '.join(request.commands)}: {answer}"


def format_timeline(requests: Sequence[ExactRequest]) -> list[str]:
    """Format requests as lines, like those of ``verdicts.format_timeline``."""
    began = min(request.start_ms for request in requests)
    lines = []
    for request in requests:
        end = f"{request.end_ms - began:.1f}" if request.outcome == "done" else "?"
        times = f"{request.start_ms - began:8.1f} to {end:<8}"
        lines.append(f"{times} c{request.client}@{request.node}> {format_request(request)}")
    return lines


def excerpt(run: History, requests: Sequence[ExactRequest]) -> History:
    """Build the run file of a counter-example: its requests, and the faults that overlap them."""
    outcomes = {request.number: request.outcome for request in requests}
    start, end = requests[0].start_ms, max(max(request.start_ms, request.end_ms) for request in requests)
    return History(
        setup=run.setup,
        exact=[
            request
            if request.outcome == outcomes[request.number]
            else replace(request, outcome="unknown", replies=None)
            for request in run.exact
            if request.number in outcomes
        ],
        faults=[fault for fault in run.faults if fault.start_ms <= end and fault.until_ms >= start],
    )
