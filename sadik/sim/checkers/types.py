"""E1 to E5: invariants of the CRDTs: counters, sets, hashes and sorted sets.

A *reset* is a DEL, a SET of a counter, or an HDEL of a numeric field. It removes all adds with older
timestamps. So it certainly removes an add that was answered before the reset was sent, allowing for clock
skew. An add that was sent after the reset's reply certainly counts, if all nodes were in contact. Other adds
may count or not.

Any other remove cancels only the adds that it has observed, as in an observed-remove set.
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
        resets: The requests that remove all adds with older timestamps.
        removes: The requests that remove the adds that they have seen.
    """

    def __init__(self, oracle: Oracle, changes: Sequence[TypedRequest]) -> None:
        self._oracle = oracle
        accepted = [change for change in changes if change.outcome != "refused"]
        self.adds = [change for change in accepted if change.verb == "add"]
        self.adds_up = any(change.adds_up for change in changes if change.verb == "add")
        removes = [change for change in accepted if change.verb == "remove"]
        self.resets = [change for change in accepted if change.verb == "reset"] + (
            removes if self.adds_up else []
        )
        self.removes = [] if self.adds_up else [remove for remove in removes if remove.found]

    def is_gone(self, add: TypedRequest) -> bool:
        """Whether a reset or a remove has surely taken away an add."""
        oracle = self._oracle
        cancelling = [
            reset
            for reset in self.resets
            if until(add) + oracle.timestamp_skew_ms < reset.start_ms and reset.found
        ]
        for remove in self.removes:
            if until(add) < remove.start_ms and oracle.all_connected(add.start_ms, remove.end_ms):
                cancelling.append(remove)
        return any(map(oracle.must_survive, cancelling))

    def must_be_visible(self, add: TypedRequest) -> bool:
        """Whether an add surely counts."""
        oracle = self._oracle
        return (
            oracle.must_survive(add)
            and all(
                until(reset) < add.start_ms and oracle.all_connected(reset.start_ms, add.end_ms)
                for reset in self.resets
            )
            and all(until(remove) < add.start_ms for remove in self.removes)
        )


def counters_add_up(oracle: Oracle) -> list[Violation]:
    """E1: a counter, or a number in a hash, is always a sum of distinct increments.

    At the end the sum includes all increments that surely count.
    """
    violations: list[Violation] = []
    for read, name, element in _reads_by_element(oracle):
        if not element.adds_up:
            continue
        shown = int(dict(read.shown).get(name, 0))
        adds = [add for add in element.adds if add.start_ms < read.end_ms]
        sure: list[TypedRequest] = []
        if oracle.is_final(read):
            adds = [add for add in adds if not element.is_gone(add)]
            sure = [add for add in adds if element.must_be_visible(add)]
        least = sum(int(add.value) for add in sure)
        sums = {0}
        for add in adds:
            if add not in sure:
                sums |= {int(add.value) + part for part in sums}
        if shown - least not in sums:
            text = f"{_describe(read)} shows {name.decode()} {shown}: "
            text += (
                f"the certain increments sum to {least}, and {len(adds) - len(sure)} more may have been "
                "applied"
            )
            violations.append(Violation("E1", text, (), read.key))
    return violations


def removes_cancel_observed_adds(oracle: Oracle) -> list[Violation]:
    """E2: a remove takes away exactly the adds that it has seen.

    At the end an element exists, with its newest value, if no remove saw one of its acknowledged adds.
    """
    violations: list[Violation] = []
    for read, name, element in _reads_by_element(oracle):
        if element.adds_up or not oracle.is_final(read):
            continue
        shown = dict(read.shown).get(name)
        visible = [add for add in element.adds if element.must_be_visible(add)]
        wrong = ""
        if shown is None:
            if visible:
                wrong = f"does not show {name.decode()}, which was added: {_describe(visible[-1])}"
        elif all(element.is_gone(add) for add in element.adds):
            wrong = f"shows {name.decode()}, which was removed"
        else:
            writers = [add for add in element.adds if add.value == shown]
            last_ms = max((until(writer) for writer in writers), default=-1) + oracle.timestamp_skew_ms
            newer = [add for add in visible if last_ms < add.start_ms]
            if newer:
                wrong = f"shows {name.decode()} with {shown.decode()}, older than {_describe(newer[-1])}"
        if wrong:
            violations.append(Violation("E2", f"{_describe(read)} {wrong}", (), read.key))
    return violations


def scores_are_in_order(oracle: Oracle) -> list[Violation]:
    """E3: a sorted set shows each element once, ordered by score and then by name."""
    violations: list[Violation] = []
    for read in oracle.history.changes:
        if read.verb == "look" and read.is_sorted:
            order = [(int(score), member) for member, score in read.shown]
            if order != sorted(order) or len(dict(read.shown)) < len(order):
                violations.append(Violation("E3", f"{_describe(read)} shows {order}", (), read.key))
    return violations


def refused_adds_are_not_shown(oracle: Oracle) -> list[Violation]:
    """E4: no read of a collection shows an element, value or score that only refused commands wrote."""
    named: dict[tuple[bytes, bytes], list[TypedRequest]] = {}
    for change in oracle.history.changes:
        if change.verb == "add" and change.outcome != "refused":
            named.setdefault((change.key, change.element), []).append(change)
    violations: list[Violation] = []
    for read in oracle.history.changes:
        for element, value in read.shown if read.verb == "look" and read.outcome == "done" else ():
            adds = [add for add in named.get((read.key, element), ()) if add.start_ms < read.end_ms]
            # E1 checks counters and numeric fields.
            if not element or any(add.adds_up or add.value == value for add in adds):
                continue
            text = (
                f"{_describe(read)} shows {element.decode()} with {value.decode()!r}, which no client added"
            )
            violations.append(Violation("E4", text, (), read.key))
    return violations


def add_replies_are_serializable(oracle: Oracle) -> list[Violation]:
    """E5: without faults, the replies to the adds of one element fit a serial order.

    Each sum is the previous sum plus one amount, and only one client is told that an element is new.
    """
    elements: dict[tuple[bytes, bytes], list[TypedRequest]] = {}
    for change in oracle.history.changes:
        if change.verb != "look" and change.outcome != "refused":
            elements.setdefault((change.key, change.element), []).append(change)
    whole = {key for key, element in elements if not element}
    violations: list[Violation] = []
    for (key, element), requests in elements.items():
        # Skip elements with a reset or a remove, which start the count again.
        is_known = all(request.verb == "add" and request.told is not None for request in requests)
        if (
            not is_known
            or (element and key in whole)
            or not oracle.all_connected(0, max(map(until, requests)))
        ):
            continue
        if requests[0].adds_up:
            # In a serial order each sum is the result of one add and the base of the next, except at both
            # ends.
            steps = Counter(request.told for request in requests)
            steps.subtract(Counter((request.told or 0) - int(request.value) for request in requests))
            is_right = sorted(filter(None, steps.values())) in ([], [-1, 1])
        elif requests[0].has_members:
            is_right = sorted(request.told or 0 for request in requests) == [0] * (len(requests) - 1) + [1]
        else:
            continue
        if not is_right:
            replies = ", ".join(
                f"{request.told} at {request.node} for {request.value.decode() or 'it'}"
                for request in requests
            )
            name = f"{key.decode()} {element.decode()}".strip()
            violations.append(
                Violation(
                    "E5", f"the clients that added to {name} got inconsistent replies: {replies}", (), key
                )
            )
    return violations


def _reads_by_element(oracle: Oracle) -> Iterator[tuple[TypedRequest, bytes, _ElementHistory]]:
    """Yield (read, element, the element's history) for each read of a whole key and each element."""
    changes: dict[bytes, list[TypedRequest]] = {}
    for change in oracle.history.changes:
        changes.setdefault(change.key, []).append(change)
    for requests in changes.values():
        names = sorted({request.element for request in requests if request.verb == "add"})
        resets = [request for request in requests if request.verb == "reset"]
        elements = {
            name: _ElementHistory(
                oracle,
                resets
                + [
                    request
                    for request in requests
                    if request.element == name and request.verb in ("add", "remove")
                ],
            )
            for name in names
        }
        for read in requests:
            if read.verb == "look" and read.outcome == "done":
                for name, element in elements.items():
                    yield read, name, element


def _describe(change: TypedRequest) -> str:
    """Describe a request, such as ``SADD t1 e4 by client 3 at n2, 12 ms``."""
    command = b" ".join(command_of(change)).decode()
    return f"{command} by client {change.client} at {change.node}, {change.start_ms:.0f} ms"
