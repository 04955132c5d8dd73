"""A1: the requests to a strongly consistent bucket are linearizable.

The checker searches for a serial order of the requests that respects real time, and in which the model
(``sim/exact/model.py``) gives the recorded replies. Keys that share no request are checked independently.

A *point* of the search is the set of requests linearized so far (the bit mask ``placed``), and the state of
the keys after them. A request with an unknown outcome may be linearized at any time after its start, or
never; doing so is a *guess*. A refused request is never linearized. Expiry is a state change, so an expired
key never comes back.

Source: Wing and Gong (1993) for the search, and Lowe (2017) for memoizing the points that were tried.

``study/histories/linearizability.py`` has a second search, for single registers. That one relies on register
semantics to prune unknown writes, whereas this one handles multi-key commands, pipelines and expiry.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from itertools import count, product
from typing import Final, NamedTuple

from sadik.sim.checkers.key_history import FOREVER, TICK_MS
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.exact import model
from sadik.sim.exact.steps import ExactRequest

_COMPARISONS_MAX: Final = 30_000_000
"""The search also gives up after this many comparisons of guesses. Many unknown increments need more."""
POINTS_MAX: Final = 30_000
"""The search gives up after so many points."""
_GUESS_COSTS: Final = 4
"""In the search's priority queue, one guess costs as much as backtracking over this many requests."""

State = tuple[tuple[str, model.LiveKey], ...]


class SearchVerdict(NamedTuple):
    """The result of the search for some keys.

    Attributes:
        stuck: The first request that the longest order leaves out; None if an order has all requests.
        state: The keys after that order.
        is_sure: False if the search has given up.
    """

    stuck: ExactRequest | None
    state: State = ()
    is_sure: bool = True


def requests_are_linearizable(oracle: Oracle) -> list[Violation]:
    """A1: each answered request has taken effect once, at one instant between its start and its end."""
    violations: list[Violation] = []
    for requests in groups_of(oracle.history.exact):
        stuck, state, is_sure = search(requests, oracle.setup.skew_ms)
        if stuck is not None and not is_sure:
            oracle.undecided += 1
        elif stuck is not None:
            held = ", ".join(f"{key} = {live.value!r}" for key, live in state) or "no key"
            text = (
                f"not linearizable: no serial order can include #{stuck.number} {'; '.join(stuck.commands)} "
                f"at {stuck.node}"
            )
            text += f", which returned {stuck.replies}; the longest valid order ends with {held}"
            violations.append(Violation("A1", text, (stuck.number,), _keys(stuck)[0].encode()))
    return violations


def _keys(request: ExactRequest) -> list[str]:
    return [key for command in request.commands for key in model.keys_of(command.split())]


def groups_of(requests: Sequence[ExactRequest]) -> list[list[ExactRequest]]:
    """Group the requests so that no two groups share a key.

    Refused requests and unanswered reads are left out.
    """
    relevant = [
        request
        for request in requests
        if request.outcome == "done" or (request.outcome == "unknown" and _writes(request))
    ]
    together: dict[str, frozenset[str]] = {}
    for request in relevant:
        joined = frozenset(other for key in _keys(request) for other in together.get(key, (key,)))
        together.update(dict.fromkeys(joined, joined))
    groups: dict[frozenset[str], list[ExactRequest]] = {}
    for request in relevant:
        groups.setdefault(together[_keys(request)[0]], []).append(request)
    return list(groups.values())


def search(requests: Sequence[ExactRequest], skew_ms: float, points_max: int = POINTS_MAX) -> SearchVerdict:
    """Search for a linearization of ``requests``, which are sorted by start time."""
    answered = [request for request in requests if request.outcome == "done"]
    unknown = [request for request in requests if request.outcome == "unknown"]
    # For each point, the sets of guesses (as bit masks) with which it has been reached.
    tried: dict[tuple[int, State], list[int]] = {}
    heap: list[tuple[int, int, int, int, State]] = [(0, 0, 0, 0, ())]
    serial, everything = count(1), (1 << len(answered)) - 1
    best: tuple[int, State] = 0, ()
    comparisons = 0

    def add(placed: int, guessed: int, state: State) -> None:
        nonlocal comparisons
        known = tried.setdefault((placed, state), [])
        comparisons += len(known)
        # The same point with a subset of these guesses allows every continuation that this one does.
        if not any(subset & guessed == subset for subset in known):
            known.append(guessed)
            cost = _GUESS_COSTS * guessed.bit_count() - placed.bit_count()
            heapq.heappush(heap, (cost, -next(serial), placed, guessed, state))

    for _ in range(points_max):
        if not heap or comparisons > _COMPARISONS_MAX:
            break
        _, _, placed, guessed, state = heapq.heappop(heap)
        if placed == everything:
            return SearchVerdict(None)
        if placed.bit_count() > best[0].bit_count():
            best = placed, state
        ready, until_ms = _next_candidates(answered, placed)
        steps = [
            (index, after)
            for index in ready
            for after in _states_after(answered[index], state, until_ms, skew_ms)
        ]
        reads = [step for step in steps if step[1] == state and not _writes(answered[step[0]])]
        # A read that matches the state changes nothing, so linearize it now, and try nothing else.
        for index, after in reads[:1] or reversed(steps):
            add(placed | 1 << index, guessed, after)
        for index, request in enumerate(() if reads else unknown):
            if not guessed >> index & 1 and request.start_ms <= until_ms:
                for after in _states_after(request, state, until_ms, skew_ms):
                    add(placed, guessed | 1 << index, after)
    candidates = [answered[index] for index in _next_candidates(answered, best[0])[0]]
    return SearchVerdict(min(candidates, key=lambda request: request.end_ms), best[1], not heap)


def _writes(request: ExactRequest) -> bool:
    return any(model.writes(command.split()) for command in request.commands)


def _next_candidates(answered: Sequence[ExactRequest], placed: int) -> tuple[list[int], float]:
    """Return the indexes of the answered requests that may be linearized next, and their earliest end."""
    ready: list[int] = []
    pipelines: set[int] = set()
    until_ms = FOREVER
    for index in range((~placed & (placed + 1)).bit_length() - 1, len(answered)):
        request = answered[index]
        if request.start_ms > until_ms:
            break
        if not placed >> index & 1:
            until_ms = min(until_ms, request.end_ms)
            if request.after < 0 or request.after not in pipelines:
                ready.append(index)
                pipelines.add(request.after)
    return ready, until_ms


def _states_after(request: ExactRequest, state: State, until_ms: float, skew_ms: float) -> Iterator[State]:
    """The states after a request, for each choice of expired keys with which the request gets its replies."""
    end_ms = request.end_ms if request.outcome == "done" else FOREVER
    clock = request.start_ms - skew_ms - TICK_MS, end_ms + skew_ms + TICK_MS
    used = _keys(request)
    choices: list[tuple[tuple[str, model.LiveKey] | None, ...]] = []
    for entry in state:
        expiry = entry[1].expiry
        if expiry is None or entry[0] not in used or until_ms + skew_ms + TICK_MS < expiry[0]:
            choices.append((entry,))
        else:
            choices.append((None,) if clock[0] > expiry[1] else (entry, None))
    for choice in product(*choices):
        keys = dict(filter(None, choice))
        if request.watched and model.run(keys, ("GET", request.watched[0]), clock) != request.watched[1]:
            continue
        replies = [model.run(keys, command.split(), clock) for command in request.commands]
        if request.replies is None or replies == request.replies:
            yield tuple(sorted(keys.items()))
