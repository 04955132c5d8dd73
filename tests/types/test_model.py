"""A model of the CRDTs (docs/inside/decisions/0015), run on random schedules and with planted bugs.

One key holds a counter and elements on three replicas; a fourth node is a fallback. Each increment is a
unique number, and a total is the tuple of the increments it contains, so a lost or doubled one is identified.

The model is stricter than the node where a SET meets a later increment that its coordinator had not seen: the
model repeats the SET with a higher timestamp, whereas in the node their clocks decide. The model omits totals
inside elements, HyperLogLogs, and that a fold's boundary is that of the newest increment in it.
"""

from __future__ import annotations

import functools
import itertools
import random
from dataclasses import dataclass, field, replace

import pytest

QUIET = 30  # How long after its last increment a series may be extended. The horizon is longer.
SKEW = 8  # The maximum clock skew.
REPLICAS, FALLBACK = (0, 1, 2), 3
ELEMENTS = "abcdefgh"


@dataclass(frozen=True)
class Key:
    """A node's state of the key. ``heard`` is ghost state: it tells the laws which operations were seen."""

    flushed_at: int = 0  # The timestamp of the newest SET or DEL.
    expiry: tuple = (0, 0)  # The timestamp of the newest EXPIRE, and the time it set; 0 is never.
    kind: tuple = (0, "")  # The newest creation of a collection, and its type.
    lasting: bool = False  # Some part had no expiry, or a later one, so the key is kept until the horizon.
    fold: tuple = (0, ())  # A timestamp, and the increments of all series that ended by then.
    series: dict = field(default_factory=dict)  # (actor, first timestamp): last timestamp, increments.
    elements: dict = field(default_factory=dict)  # Element: {actor: seen}, {(actor, timestamp): is an add}.
    heard: frozenset = frozenset()

    def cleared_at(self, now):
        """Everything that began at or before this timestamp is deleted."""
        expire_timestamp, at = self.expiry
        return max(
            self.flushed_at,
            max(at, expire_timestamp) if expire_timestamp >= self.flushed_at and 0 < at <= now else 0,
        )

    def count(self, now):
        cleared_at = self.cleared_at(now)
        series = [increments for (_, first), (_, increments) in self.series.items() if first > cleared_at]
        return sorted(sum(series, self.fold[1] if self.fold[0] > cleared_at else ()))

    def members(self, now):
        cleared_at = self.cleared_at(now)
        return {
            name
            for name, (_, dots) in self.elements.items()
            if any(is_add and timestamp > cleared_at for (_, timestamp), is_add in dots.items())
        }

    def began(self):
        """The timestamp of the newest series start or add, which a SET or DEL must exceed to clear it."""
        adds = [dot[1] for _, dots in self.elements.values() for dot, is_add in dots.items() if is_add]
        return max([first for _, first in self.series] + adds, default=0)

    def timestamp_max(self):
        dots = [timestamp for _, dots in self.elements.values() for _, timestamp in dots]
        return max(
            [
                self.flushed_at,
                self.expiry[0],
                self.kind[0],
                *(last for last, _ in self.series.values()),
                *dots,
            ]
        )


def merged_element(left, right, bug):
    """Merge two version sets: a dot that one side has seen but lacks is dropped."""
    (seen, dots), (other_seen, other_dots) = left, right
    both = dots.keys() & other_dots.keys()
    kept = {dot: add for dot, add in dots.items() if dot in both or dot[1] > other_seen.get(dot[0], 0)}
    kept |= {dot: add for dot, add in other_dots.items() if dot in both or dot[1] > seen.get(dot[0], 0)}
    if bug == "a remove wins over what it has not seen" and not all(kept.values()):
        kept = dict([max(kept.items(), key=lambda item: item[0][1])])
    return {actor: max(seen.get(actor, 0), other_seen.get(actor, 0)) for actor in seen | other_seen}, kept


def merged(left, right, bug=""):
    flushed_at, fold = max(left.flushed_at, right.flushed_at), max(left.fold, right.fold)
    series, elements = {}, {}
    for name in left.series | right.series:
        last = max(left.series.get(name, (0, ())), right.series.get(name, (0, ())))
        if name[1] > flushed_at and (last[0] > fold[0] or bug == "a fold does not hide what it contains"):
            series[name] = last
    for name in left.elements | right.elements:
        seen, dots = merged_element(
            left.elements.get(name, ({}, {})), right.elements.get(name, ({}, {})), bug
        )
        dots = {dot: add for dot, add in dots.items() if dot[1] > flushed_at}
        if dots:
            elements[name] = seen, dots
    return Key(
        flushed_at=flushed_at,
        expiry=max(left.expiry, right.expiry),
        kind=max(left.kind, right.kind),
        lasting=left.lasting or right.lasting,
        fold=fold if fold[0] > flushed_at else (0, ()),
        series=series,
        elements=elements,
        heard=left.heard | right.heard,
    )


@dataclass
class Event:
    """An operation as its client sees it, and the operations that its coordinator had certainly seen."""

    what: str
    stamp: int
    known: frozenset
    detail: object = None
    acknowledged: bool = False


class Cluster:
    def __init__(self, seed, bug=""):
        self.random, self.bug = random.Random(seed), bug
        self.now, self.horizon, self.actors, self.wounded = 1000, 0, 0, None
        self.keys = {node: Key() for node in (*REPLICAS, FALLBACK)}
        self.disk = dict(self.keys)
        self.clock = dict.fromkeys(self.keys, 0)
        self.actor = {node: self.draw() for node in self.keys}
        self.sent, self.events, self.count, self.certain = [], {}, 0, frozenset()
        # Runs vary in how often messages arrive immediately, and how often the key is reset.
        self.arrives = self.random.choice([0.3, 0.5, 0.8])
        self.resets = self.random.choice([0, 0, 0.02, 0.05])

    def draw(self):
        self.actors += 1
        return self.actors

    def stamp(self, node):
        """A timestamp above all that this node has seen, and unique across nodes, as (timestamp, actor)
        is."""
        least = max(self.clock[node], self.now + self.random.randint(-SKEW, SKEW)) + 1
        self.clock[node] = least + (node - least) % 4
        return self.clock[node]

    def take(self, node, key):
        self.keys[node] = merged(self.keys[node], key, self.bug)
        self.clock[node] = max(self.clock[node], self.keys[node].timestamp_max())

    def exchange(self):
        """Full anti-entropy: all nodes converge and sync to disk, and the fallback hands off its hints."""
        for node in (*self.keys, *self.keys):
            self.take(node, self.keys[(node - 1) % len(self.keys)])
        self.disk, self.wounded, self.sent, self.horizon = dict(self.keys), None, [], self.now - SKEW
        self.certain = self.keys[0].heard

    def reach(self, node, answers=True):
        """The coordinator sends its state, and each reachable node answers with its own state."""
        reached = [node]
        for other in self.keys:
            if other != node and self.random.random() < self.arrives:
                self.take(other, self.keys[node])
                if answers:
                    self.take(node, self.keys[other])
                reached.append(other)
            elif other != node:
                self.sent.append((other, self.keys[node]))
        return reached

    def operate(self, what, detail=None):
        node = self.random.choice([*REPLICAS, *REPLICAS, FALLBACK])
        number = self.count = self.count + 1
        event = self.events[number] = Event(what, 0, frozenset(), detail)
        before, is_set = self.certain, what == "reset" and self.random.random() < 0.5  # Else it is a DEL.
        is_blind = is_set or what in ("increment", "add")
        if not is_blind:  # These need the old value, so they do a quorum read first.
            if len(set(self.reach(node)) & set(REPLICAS)) < 2:
                del self.events[number]
                return
            if self.random.random() < 0.3:  # Others write between its read and its write.
                self.operate(
                    *self.random.choice([("increment", None), ("add", detail if what == "remove" else "a")])
                )
        for attempt in range(4):
            if attempt:  # A node that has seen a hidden attempt has not thereby seen the retry.
                del self.events[number]
                number = self.count = self.count + 1
                self.events[number] = event
            event.stamp = first = self.stamp(node)
            key = self.keys[node]
            live, event.known = key.cleared_at(first), key.heard
            if what == "increment":
                first = self.increment(node, number, event.stamp)
            elif what in ("add", "remove"):
                self.write_element(node, detail, event.stamp, what == "add")
            elif what == "reset":
                lasts = key.lasting or (bool(key.timestamp_max()) and not 0 < key.expiry[1] <= (detail or 0))
                expiry = event.stamp, detail or 0
                self.take(node, Key(flushed_at=event.stamp, expiry=expiry, lasting=lasts or not detail))
            elif what == "expire":
                if not (key.count(first) or key.members(first)):
                    del self.events[number]
                    return
                shorter = (
                    key.cleared_at(first) == key.expiry[1] or not key.expiry[1] or detail < key.expiry[1]
                )
                self.take(node, Key(expiry=(event.stamp, detail), lasting=shorter))
            elif what == "create":
                if key.kind[0] > live:
                    del self.events[number]
                    return
                self.take(node, Key(kind=(event.stamp, detail), lasting=True))
            self.keys[node] = replace(self.keys[node], heard=self.keys[node].heard | {number})
            reached = self.reach(node, answers=self.bug != "what a floor hides is acknowledged")
            key = self.keys[node]
            if is_set and key.began() > event.stamp and self.bug != "a SET stays below what it replaces":
                continue
            if is_set or not is_blind or first > key.cleared_at(event.stamp):
                break
            # The attempt is already expired. Turn the expiry into a flush timestamp, so that nothing can
            # revive it.
            self.take(node, Key(flushed_at=key.cleared_at(event.stamp)))
            self.events[-number] = Event("floor", event.stamp, frozenset())
        else:
            return
        event.acknowledged = len(reached) >= 2
        if is_blind:
            event.known = key.heard
        if len(set(reached) & set(REPLICAS)) >= 2:
            event.known |= before
            self.certain |= {number}

    def increment(self, node, number, timestamp):
        """Extend this actor's series if it is live and recent, or start a new one."""
        key, actor = self.keys[node], self.actor[node]
        young = [
            name
            for name, (last, _) in key.series.items()
            if name[0] == actor and name[1] > key.cleared_at(timestamp)
            if timestamp - last < QUIET or self.bug == "a series may be extended for ever"
        ]
        name = max(young, default=(actor, timestamp))
        _, before = key.series.get(name, (0, ()))
        self.keys[node] = replace(
            key,
            series=key.series | {name: (timestamp, (*before, number))},
            lasting=key.lasting or not key.expiry[1] > timestamp,
        )
        return name[1]

    def write_element(self, node, name, timestamp, is_add):
        key, actor = self.keys[node], self.actor[node]
        seen, _ = key.elements.get(name, ({}, {}))
        written = seen | {actor: timestamp}, {(actor, timestamp): is_add}
        self.keys[node] = replace(key, elements=key.elements | {name: written}, lasting=True)

    def crash(self, node):
        """Lose the unsynced state. Only one node at a time, because two losses may lose a write with W=2."""
        if self.wounded not in (None, node):
            self.exchange()
        self.wounded, self.certain = node, frozenset()
        self.keys[node] = self.disk[node]
        self.clock[node] = self.keys[node].timestamp_max()
        if self.bug != "an actor outlives a loss":
            self.actor[node] = self.draw()

    def forget(self, node):
        """Purge on one node, at any time: fold series, and drop flush timestamps and tombstones below the
        horizon."""
        key, upto = self.keys[node], self.horizon - QUIET
        if self.bug == "a fold takes what is young":
            upto = self.now
        if upto > key.fold[0]:
            cleared_at = key.cleared_at(upto)
            ended = {name: value for name, value in key.series.items() if value[0] <= upto}
            increments = sum((value[1] for name, value in sorted(ended.items()) if name[1] > cleared_at), ())
            if ended:
                old = key.fold[1] if key.fold[0] > cleared_at else ()
                key = replace(key, fold=(upto, tuple(sorted(old + increments))))
                key = replace(
                    key, series={name: key.series[name] for name in key.series.keys() - ended.keys()}
                )
        horizon = self.now if self.bug == "deletes are forgotten at once" else self.horizon
        elements = {
            name: (seen, dots)
            for name, (seen, dots) in key.elements.items()
            if any(dots.values()) or max(seen.values()) >= horizon
        }
        self.keys[node] = replace(
            key, elements=elements, flushed_at=key.flushed_at if key.flushed_at >= horizon else 0
        )
        is_lasting = key.lasting and self.bug != "what has expired is forgotten with what it replaced"
        if not is_lasting and 0 < key.expiry[1] < self.now - SKEW:
            self.keys[node] = Key(heard=key.heard)

    def step(self):
        self.now += self.random.randint(0, 4)
        node, dice = self.random.choice(list(self.keys)), self.random.random()
        if self.random.random() < self.resets:
            self.operate("reset", self.random.choice([None, None, self.now + 50]))
        elif self.random.random() < self.resets:
            self.operate("expire", self.now + self.random.randint(20, 90))
        elif dice < 0.35:
            self.operate("increment")
        elif dice < 0.55:
            self.operate(self.random.choice(["add", "remove"]), self.random.choice(ELEMENTS))
        elif dice < 0.56:
            self.operate("create", self.random.choice(["set", "hash"]))
        elif dice < 0.75 and self.sent:  # Late, in any order, sometimes twice, sometimes never.
            late = self.random.randrange(len(self.sent))
            self.take(*(self.sent[late] if self.random.random() < 0.3 else self.sent.pop(late)))
        elif dice < 0.83:
            self.disk[node] = self.keys[node]
        elif dice < 0.85:
            self.crash(self.wounded if self.wounded is not None and self.random.random() < 0.7 else node)
        elif (
            dice < 0.87
        ):  # Hints are delivered to the disk of a replica and removed; or a partition is rebalanced.
            target = self.random.choice([other for other in REPLICAS if other != node])
            self.take(target, self.keys[node])
            self.disk[target] = self.keys[target]
            if node == FALLBACK or self.random.random() < 0.3:
                self.certain = frozenset()
                self.keys[node] = self.disk[node] = Key()
                self.actor[node] = self.draw()
        elif dice < 0.88:
            self.exchange()
        else:
            for node in self.random.sample(list(self.keys), self.random.randint(1, 4)):
                self.forget(node)

    def broken_law(self):
        """Converge, and return the first law that does not hold; empty if all hold."""
        self.exchange()
        now = self.now = max(self.now, *self.clock.values()) + 1
        views = [(key.count(now), sorted(key.members(now)), key.kind) for key in self.keys.values()]
        if any(view != views[0] for view in views):
            return "replicas differ"
        count, members, _ = views[0]
        if len(set(count)) < len(count) or not set(count) <= self.events.keys():
            return "counted twice"
        events = self.events
        resets = [number for number, event in events.items() if event.what in ("reset", "floor")]
        expiries = [
            number for number, event in events.items() if event.detail and event.what in ("expire", "reset")
        ]

        def survives(number):
            """Whether the operation was acknowledged, and began after every SET, DEL and expiry."""
            event = events[number]
            return (
                event.acknowledged
                and all(reset in event.known for reset in resets)
                and all(
                    events[e].detail > now or event.stamp > max(events[e].detail, events[e].stamp)
                    for e in expiries
                )
            )

        def is_gone(number):
            return any(events[reset].acknowledged and number in events[reset].known for reset in resets)

        for number in [number for number, event in events.items() if event.what == "increment"]:
            if survives(number) and number not in count:
                return "an increment is lost"
            if is_gone(number) and number in count:
                return "an increment came back"
        for name in ELEMENTS:
            adds = [number for number, event in events.items() if (event.what, event.detail) == ("add", name)]
            removes = [
                number for number, event in events.items() if (event.what, event.detail) == ("remove", name)
            ]
            unseen = [add for add in adds if not any(add in events[remove].known for remove in removes)]
            if name not in members and any(survives(number) for number in unseen):
                return "an add is lost"
            done = [remove for remove in removes if events[remove].acknowledged]
            if name in members and all(is_gone(a) or any(a in events[r].known for r in done) for a in adds):
                return "an element came back"
        return ""


def run(seed, bug="", steps=120):
    """The law that a random schedule breaks, or nothing."""
    cluster = Cluster(seed, bug)
    for _ in range(steps):
        cluster.step()
    return cluster.broken_law()


def test_laws_hold():
    assert {seed: law for seed in range(150) if (law := run(seed))} == {}


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_laws_hold_in_many_schedules():
    assert {seed: law for seed in range(1000, 3000) if (law := run(seed, steps=200))} == {}


@pytest.mark.parametrize(
    ("bug", "law"),
    [
        ("a fold does not hide what it contains", "counted twice"),
        ("a fold takes what is young", "counted twice"),
        ("a series may be extended for ever", "counted twice"),
        ("an actor outlives a loss", "an increment is lost"),
        ("what a floor hides is acknowledged", "an increment is lost"),
        ("what has expired is forgotten with what it replaced", "an increment is lost"),
        ("a remove wins over what it has not seen", "an add is lost"),
        ("deletes are forgotten at once", "an element came back"),
        ("a SET stays below what it replaces", "an increment came back"),
    ],
)
def test_laws_catch_each_planted_bug(bug, law):
    """Each rule of the decision is needed: without it some schedule breaks the law that it protects."""
    assert any(run(seed, bug) == law for seed in range(400))


def view(key, now):
    return key.count(now), key.members(now), key.kind if key.kind[0] > key.cleared_at(now) else None


@pytest.mark.parametrize("seed", range(20))
def test_merge_laws(seed):
    """Merging the nodes' mid-run states is commutative, associative and idempotent."""
    cluster = Cluster(seed)
    for _ in range(60):
        cluster.step()
    first, second, third, fourth = cluster.keys.values()
    now = max(cluster.clock.values())
    left = merged(merged(first, second), merged(third, fourth))
    right = merged(fourth, merged(merged(third, first), merged(second, fourth)))
    assert view(left, now) == view(right, now) == view(merged(left, right), now)
    assert merged(left, left) == left
    assert merged(first, second) == merged(second, first)


def test_a_single_folding_node_does_not_prevent_double_counting():
    """One node adds the total of an ended series to its own. A replica has a later total of that series,
    which is then counted again. No choice of the folding node helps; all nodes must have seen the last
    total."""
    ended, owner = (1, 10), (2, 30)
    early = Key(series={ended: (11, (1, 2))})
    late = Key(series={ended: (12, (1, 2, 3))})
    folded = Key(series={owner: (30, (1, 2))})  # The version set has seen (1, 11), not (1, 12).
    assert merged(folded, late).count(40) == [1, 1, 2, 2, 3]
    # The decision's rule: by the horizon the folding node has the last total, and the fold hides all up to
    # it.
    folded = Key(fold=(20, tuple(merged(early, late).count(40))))
    assert merged(merged(folded, late), early).count(40) == [1, 2, 3]


def test_an_expiry_clears_what_it_has_seen_whatever_the_timestamps():
    """A fast clock gave an increment and an element the timestamp 120, and the following EXPIRE sets 110."""
    key = Key(expiry=(121, 110), series={(1, 120): (120, (1,))}, elements={"a": ({1: 120}, {(1, 120): True})})
    assert (key.count(100), key.members(100)) == ([1], {"a"})
    assert (key.count(110), key.members(110)) == ([], set())


def test_conflicting_types_resolve_the_same_way_in_any_merge_order():
    """The later creation wins; a DEL that is later than both leaves no type."""
    sides = [Key(kind=(10, "set")), Key(kind=(14, "hash")), Key(kind=(12, "zset"))]
    for order in itertools.permutations(sides):
        assert view(functools.reduce(merged, order), 20)[2] == (14, "hash")
        assert view(functools.reduce(merged, order, Key(flushed_at=15)), 20)[2] is None
