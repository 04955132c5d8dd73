"""A model of the proof that a tombstone may be purged, checked in every order of events.

One key has a value at all of its replicas. Its delete has reached one replica, or only a fallback's hints.
Copies travel as messages, which may be lost or become hints. Exchanges compare two replicas. Power may fail,
and a replica may start on an old copy of its disk. The invariant: no replica has the value once another one
has purged the tombstone.

The model is simpler than the code: it has no clocks, no rebalancing, and at most one copy in flight.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

NOTHING, VALUE, DELETE = range(3)
"""A merge takes the greater one."""
ONE_SITE = ((0, 1), (0, 2), (1, 2))
TWO_SITES = ((0, 1), (1, 2), (2, 3))
STEPS = ("drain", "compare", "drain", "record")


class State(NamedTuple):
    memory: tuple
    disk: tuple
    copy: tuple | None  # (content, receiver)
    step: int = 0
    compared: frozenset = frozenset()
    stopped: frozenset = frozenset()


def put(row, index, content):
    return (*row[:index], content, *row[index + 1 :])


def successors(state, steps, pairs, *, begins_anew, notices_old_copies):
    memory, disk = state.memory, state.disk
    live = [number for number in range(len(memory)) if number not in state.stopped]
    is_proven = state.step == len(steps)
    restarted = state._replace(step=0, compared=frozenset()) if begins_anew and not is_proven else state
    if state.copy:
        content, receiver = state.copy
        yield state._replace(copy=None)
        if receiver in live:
            yield state._replace(copy=None, memory=put(memory, receiver, max(content, memory[receiver])))
    for node in live:
        if not state.copy and memory[node]:
            yield from (state._replace(copy=(memory[node], other)) for other in live if other != node)
        yield restarted._replace(memory=put(memory, node, disk[node]))
        if is_proven and notices_old_copies:
            yield state._replace(stopped=state.stopped | {node})
        else:
            yield restarted._replace(memory=put(memory, node, VALUE), disk=put(disk, node, VALUE))
        if is_proven and memory[node] == DELETE:
            yield state._replace(memory=put(memory, node, NOTHING))
    step = None if is_proven else steps[state.step]
    for node, other in pairs:
        if node in live and other in live:
            merged = max(memory[node], memory[other])
            compared = state.compared | {(node, other)} if step == "compare" else state.compared
            yield state._replace(memory=put(put(memory, node, merged), other, merged), compared=compared)
    if step == "record":
        yield state._replace(step=state.step + 1, disk=memory)
    elif (step == "drain" and not state.copy) or len(state.compared) == len(pairs):
        yield state._replace(step=state.step + 1, compared=frozenset())


def outcomes(steps=STEPS, pairs=ONE_SITE, *, begins_anew=True, notices_old_copies=True):
    """For each reachable state, the set of contents that its replicas hold."""
    values = (VALUE,) * (1 + max(map(max, pairs)))
    frontier = [State(put(values, 0, DELETE), values, None), State(values, values, (DELETE, 0))]
    seen = set(frontier)
    while frontier:
        rules = {"begins_anew": begins_anew, "notices_old_copies": notices_old_copies}
        discovered = set(successors(frontier.pop(), steps, pairs, **rules)) - seen
        seen |= discovered
        frontier += discovered
    return {frozenset(state.memory) for state in seen}


def value_comes_back(found):
    return any({NOTHING, VALUE} <= contents for contents in found)


@pytest.mark.parametrize(("pairs", "rounds"), [(ONE_SITE, 1), (TWO_SITES, 3)])
def test_tombstone_is_purged_and_the_value_is_never_resurrected(pairs, rounds):
    found = outcomes(("drain", *["compare"] * rounds, "drain", "record"), pairs)
    assert {NOTHING} in found
    assert not value_comes_back(found)


@pytest.mark.parametrize("omitted", range(len(STEPS)))
def test_each_step_is_needed(omitted):
    assert value_comes_back(outcomes(STEPS[:omitted] + STEPS[omitted + 1 :]))


def test_two_rounds_are_too_few_for_two_sites():
    assert value_comes_back(outcomes(("drain", "compare", "compare", "drain", "record"), TWO_SITES))


@pytest.mark.parametrize("rule", ["begins_anew", "notices_old_copies"])
def test_each_rule_on_restarts_is_needed(rule):
    assert value_comes_back(outcomes(**{rule: False}))
