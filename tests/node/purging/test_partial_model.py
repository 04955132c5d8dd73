"""A model of partial proofs with hints, collections, restarts and backups, on random schedules.

A record is the set of its values and the set of the values that it has replaced. Each value is its time of
writing. The claim: after the network has healed, no deleted value is visible, and no other value is lost.
A proof is one step here; ``test_model.py`` checks the order of its steps.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import NamedTuple

import pytest

NODES = range(3)
NAMES = ("string", "key", "element")
"""A delete of ``key`` hides the older values of ``element``."""
RULES = ("census", "parents", "closed", "restarts", "contexts", "hints", "backups")


class Record(NamedTuple):
    values: frozenset = frozenset()
    replaced: frozenset = frozenset()
    deleted_at: int = 0
    is_foreign: bool = False

    def merged(self, other):
        replaced = self.replaced | other.replaced
        return Record(
            (self.values | other.values) - replaced, replaced, *map(max, self[2:], other[2:], strict=False)
        )


def merge(data, other):
    for name, record in other.items():
        data[name] = data.get(name, Record()).merged(record)
    if element := data.get("element"):
        cleared_at = data.get("key", Record()).deleted_at
        data["element"] = element._replace(
            values=frozenset(value for value in element.values if value > cleared_at)
        )
        if not any(data["element"]):
            del data["element"]
    return data


class World:
    def __init__(self, seed, without):
        self.rng, self.without, self.now = random.Random(seed), without, 0
        self.data, self.hints, self.sides = [{} for _ in NODES], [{} for _ in NODES], [0 for _ in NODES]
        self.censuses, self.backup, self.purged_at = {}, {}, 0
        self.needed, self.gone = {name: set() for name in NAMES}, set()

    def group(self, node):
        return tuple(other for other in NODES if self.sides[other] == self.sides[node])

    def write(self, node, deletes=False):
        name = self.rng.choice(NAMES if deletes else ("string", "element"))
        reader = self.rng.choice(NODES) if name == "string" else node
        own, seen = (self.data[replica].get(name, Record()).values for replica in (node, reader))
        self.gone |= own | seen
        if name == "key":
            self.gone |= self.data[node].get("element", Record()).values
            # The delete may also remove the older elements that it has not seen.
            self.needed["element"].clear()
        values = frozenset(() if deletes else (self.now,))
        self.needed[name] |= values
        is_foreign = not seen <= own and self.without != "contexts"
        written = merge(self.data[node], {name: Record(values, own | seen, self.now * deletes, is_foreign)})
        for other in self.group(node):
            for store in (self.data, self.hints)[: self.rng.randrange(3)]:
                merge(store[other], {name: written[name]})

    def delete(self, node):
        self.write(node, deletes=True)

    def relink(self, node):
        self.sides[node] = self.rng.randrange(2)
        if self.without != "closed":
            self.censuses = {
                group: census for group, census in self.censuses.items() if group == self.group(group[0])
            }

    def restart(self, node):
        if self.censuses.pop(self.group(node), None) and self.without == "restarts":
            self.censuses[self.group(node)] = set()

    def back_up(self, node):
        self.backup = dict(self.data[node])

    def settle(self, group):
        common = {}
        for node in group:
            merge(common, self.data[node])
        for node in group:
            self.data[node] = dict(common)
        return common

    def prove(self, node):
        common = self.settle(group := self.group(node))
        parents = {"key"} if "element" in common and self.without != "parents" else set()
        census = self.censuses.setdefault(group, set() if self.without == "census" else {*common, *parents})

        def may_purge(name, record):
            return not (record.values or record.is_foreign or name in census)

        for member in group if self.without != "hints" else ():
            for name, hint in list(self.hints[member].items()):
                left = merge(dict(common), {name: hint}).get(name)
                if left is None or may_purge(name, left):
                    del self.hints[member][name]
        for name, record in common.items():
            if may_purge(name, record) and not (name == "key" and "element" in common):
                self.purged_at = self.now
                for member in group:
                    del self.data[member][name]

    def run(self):
        steps = self.write, self.delete, self.relink, self.prove, self.restart, self.back_up
        for self.now in range(1, 24):
            self.rng.choices(steps, (3, 4, 3, 8, 1, 1))[0](self.rng.choice(NODES))
        oldest = 0 if self.without == "backups" else self.purged_at
        restored = {
            name: record for name, record in self.backup.items() if max(record.values, default=0) > oldest
        }
        final = self.settle(NODES)
        for late in (*self.hints, restored):
            merge(final, late)
        visible = {value for record in final.values() for value in record.values}
        if visible & self.gone:
            return "back"
        if set().union(*self.needed.values()) - self.gone - visible:
            return "lost"
        return "purged" if self.purged_at else "kept"


def test_nothing_is_resurrected_or_lost():
    outcomes = Counter(World(seed, None).run() for seed in range(1500))
    assert outcomes.keys() == {"purged", "kept"}
    assert outcomes["purged"] > 500


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    assert any(World(seed, rule).run() == "back" for seed in range(20_000))
