"""E1 to E5: invariants of counters, sets, hashes and sorted sets.

A *reset* is a DEL, a SET of a counter, or an HDEL of a number. It removes all adds with older stamps. So it
surely removes an add that was answered before the reset was sent, within the clock skew. An add that was sent
after the reset's reply surely counts, if all nodes were in contact. Other adds may count or not.

Any other remove takes away only the adds that it has seen.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from sadik.sim.checkers.key_history import until
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.clients.changes import TypedRequest, command_of


class _ElementHistory:
    """The requests to one counter, or to one element.

    Attributes:
        adds: The adds that were not refused.
        adds_up: Whether the adds are increments.
        resets: The requests that remove all adds with older stamps.
        removes: The requests that remove the adds that they have seen.
    """

    def __init__(self, oracle: Oracle, changes: Sequence[TypedRequest]) -> None:
        self._oracle = oracle
        some = [one for one in changes if one.outcome != "refused"]
        self.adds = [one for one in some if one.verb == "add"]
        self.adds_up = any(one.adds_up for one in changes if one.verb == "add")
        removes = [one for one in some if one.verb == "remove"]
        self.resets = [one for one in some if one.verb == "reset"] + (removes if self.adds_up else [])
        self.removes = [] if self.adds_up else [one for one in removes if one.found]

    def is_gone(self, add: TypedRequest) -> bool:
        """Whether a reset or a remove has surely taken away an add."""
        oracle = self._oracle
        later = [one for one in self.resets if until(add) + oracle.stamp_skew_ms < one.start_ms and one.found]
        for one in self.removes:
            if until(add) < one.start_ms and oracle.all_connected(add.start_ms, one.end_ms):
                later.append(one)
        return any(map(oracle.must_survive, later))

    def is_there(self, add: TypedRequest) -> bool:
        """Whether an add surely counts."""
        oracle = self._oracle
        return (
            oracle.must_survive(add)
            and all(
                until(one) < add.start_ms and oracle.all_connected(one.start_ms, add.end_ms)
                for one in self.resets
            )
            and all(until(one) < add.start_ms for one in self.removes)
        )


def counters_add_up(oracle: Oracle) -> list[Violation]:
    """E1: a counter, or a number in a hash, is always a sum of distinct increments.

    At the end the sum includes all increments that surely count.
    """
    found: list[Violation] = []
    for look, name, element in _reads_by_element(oracle):
        if not element.adds_up:
            continue
        shown = int(dict(look.shown).get(name, 0))
        adds = [one for one in element.adds if one.start_ms < look.end_ms]
        sure: list[TypedRequest] = []
        if oracle.is_final(look):
            adds = [one for one in adds if not element.is_gone(one)]
            sure = [one for one in adds if element.is_there(one)]
        least = sum(int(one.value) for one in sure)
        sums = {0}
        for one in adds:
            if one not in sure:
                sums |= {int(one.value) + part for part in sums}
        if shown - least not in sums:
            text = f"{_describe(look)} shows {name.decode()} {shown}: "
            text += f"{least} surely count, and {len(adds) - len(sure)} more may"
            found.append(Violation("E1", text, (), look.key))
    return found


def removes_end_what_they_saw(oracle: Oracle) -> list[Violation]:
    """E2: a remove takes away exactly the adds that it has seen.

    At the end an element exists, with its newest value, if no remove saw one of its acknowledged adds.
    """
    found: list[Violation] = []
    for look, name, element in _reads_by_element(oracle):
        if element.adds_up or not oracle.is_final(look):
            continue
        shown = dict(look.shown).get(name)
        there = [one for one in element.adds if element.is_there(one)]
        wrong = ""
        if shown is None:
            if there:
                wrong = f"does not show {name.decode()}, which was added: {_describe(there[-1])}"
        elif all(element.is_gone(one) for one in element.adds):
            wrong = f"shows {name.decode()}, which is gone"
        else:
            writers = [one for one in element.adds if one.value == shown]
            last_ms = max((until(one) for one in writers), default=-1) + oracle.stamp_skew_ms
            newer = [one for one in there if last_ms < one.start_ms]
            if newer:
                wrong = f"shows {name.decode()} with {shown.decode()}, older than {_describe(newer[-1])}"
        if wrong:
            found.append(Violation("E2", f"{_describe(look)} {wrong}", (), look.key))
    return found


def scores_are_in_order(oracle: Oracle) -> list[Violation]:
    """E3: a sorted set shows each element once, ordered by score and then by name."""
    found: list[Violation] = []
    for look in oracle.history.changes:
        if look.verb == "look" and look.is_sorted:
            order = [(int(score), member) for member, score in look.shown]
            if order != sorted(order) or len(dict(look.shown)) < len(order):
                found.append(Violation("E3", f"{_describe(look)} shows {order}", (), look.key))
    return found


def refused_adds_are_not_shown(oracle: Oracle) -> list[Violation]:
    """E4: no read of a collection shows an element, value or score that only refused commands wrote."""
    named: dict[tuple[bytes, bytes], list[TypedRequest]] = {}
    for one in oracle.history.changes:
        if one.verb == "add" and one.outcome != "refused":
            named.setdefault((one.key, one.element), []).append(one)
    found: list[Violation] = []
    for look in oracle.history.changes:
        for element, value in look.shown if look.verb == "look" and look.outcome == "done" else ():
            adds = [one for one in named.get((look.key, element), ()) if one.start_ms < look.end_ms]
            # E1 checks counters and numeric fields.
            if not element or any(one.adds_up or one.value == value for one in adds):
                continue
            text = (
                f"{_describe(look)} shows {element.decode()} with {value.decode()!r}, which nobody has added"
            )
            found.append(Violation("E4", text, (), look.key))
    return found


def answers_tell_adds_apart(oracle: Oracle) -> list[Violation]:
    """E5: without faults, the replies to the adds of one element fit a serial order.

    Each sum is the previous sum plus one amount, and only one client is told that an element is new.
    """
    elements: dict[tuple[bytes, bytes], list[TypedRequest]] = {}
    for one in oracle.history.changes:
        if one.verb != "look" and one.outcome != "refused":
            elements.setdefault((one.key, one.element), []).append(one)
    whole = {key for key, element in elements if not element}
    found: list[Violation] = []
    for (key, element), some in elements.items():
        # Skip elements with a reset or a remove, which start the count again.
        is_known = all(one.verb == "add" and one.told is not None for one in some)
        if not is_known or (element and key in whole) or not oracle.all_connected(0, max(map(until, some))):
            continue
        if some[0].adds_up:
            # In a serial order each sum is the result of one add and the base of the next, except at both
            # ends.
            steps = Counter(one.told for one in some)
            steps.subtract(Counter((one.told or 0) - int(one.value) for one in some))
            is_right = sorted(filter(None, steps.values())) in ([], [-1, 1])
        elif some[0].has_members:
            is_right = sorted(one.told or 0 for one in some) == [0] * (len(some) - 1) + [1]
        else:
            continue
        if not is_right:
            told = ", ".join(f"{one.told} at {one.node} for {one.value.decode() or 'it'}" for one in some)
            name = f"{key.decode()} {element.decode()}".strip()
            found.append(Violation("E5", f"clients that added to {name} were told {told}", (), key))
    return found


def _reads_by_element(oracle: Oracle) -> Iterator[tuple[TypedRequest, bytes, _ElementHistory]]:
    """Yield (read, element, the element's history) for each read of a whole key and each element."""
    changes: dict[bytes, list[TypedRequest]] = {}
    for one in oracle.history.changes:
        changes.setdefault(one.key, []).append(one)
    for some in changes.values():
        names = sorted({one.element for one in some if one.verb == "add"})
        resets = [one for one in some if one.verb == "reset"]
        elements = {
            name: _ElementHistory(
                oracle,
                resets + [one for one in some if one.element == name and one.verb in ("add", "remove")],
            )
            for name in names
        }
        for look in some:
            if look.verb == "look" and look.outcome == "done":
                for name, element in elements.items():
                    yield look, name, element


def _describe(change: TypedRequest) -> str:
    """Describe a request, such as ``SADD t1 e4 by client 3 at n2, 12 ms``."""
    command = b" ".join(command_of(change)).decode()
    return f"{command} by client {change.client} at {change.node}, {change.start_ms:.0f} ms"
