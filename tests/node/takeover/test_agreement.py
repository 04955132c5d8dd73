"""A model of one key under the real agreement rules: of any two acknowledged updates, one has seen the other.

The key's value is the set of updates that a replica knows. Links are FIFO, with arbitrary delays. In a site
scope, ``c`` is the witness: it stores updates, but never coordinates, and is not awaited.
"""

from __future__ import annotations

import random
from collections import deque
from itertools import combinations, permutations
from types import SimpleNamespace

import pytest

from sadik.node.coordinator.routing_inputs import RoutingInputs
from sadik.node.takeover.agreement import Agreement, UpdateAction, demoting, merged
from sadik.node.takeover.messages import ReportedView, RoutingState

NAMES = ("a", "b", "c")
RULES = ("wait", "drain", "validate", "hold")


def view_of(name, layout, members):
    """Each layout orders the primaries differently."""
    first = layout % len(members)
    return SimpleNamespace(nodes=members[first:] + members[:first], up=(True,) * len(members), name=name)


def coordinator(inputs):
    return next((node for node in inputs.view.nodes if node not in inputs.demoted), inputs.view.nodes[0])


class Update:
    def __init__(self, inputs, earlier):
        self.inputs, self.earlier = inputs, earlier
        self.saw = None
        self.must_validate = False


class Node:
    def __init__(self, name, world):
        self.name, self.world, self.known = name, world, frozenset()
        self.agreement = Agreement(
            name, RoutingState({}, 0, 0), RoutingInputs(view_of(name, 0, world.members))
        )
        self.in_flight, self.earlier, self.reported = set(), set(), None

    def step(self, epochs=None, layout=None):
        agreement, before = self.agreement, self.agreement.state
        state = RoutingState(
            before.epochs if epochs is None else epochs, before.layout if layout is None else layout, 0
        )
        inputs = agreement.inputs
        if state != before:
            inputs = RoutingInputs(
                view_of(self.name, state.layout, self.world.members),
                frozenset(filter(state.is_demoted, NAMES)),
            )
        change = agreement.adopt(state, inputs)
        if change is not UpdateAction.NONE and "drain" in self.world.rules:
            self.earlier |= self.in_flight
        if change is UpdateAction.VALIDATE:
            self.hold_replies()
        if not agreement.awaited(self.world.members) or "wait" not in self.world.rules:
            agreement.confirm()
        reported = ReportedView(state, not self.earlier & self.in_flight, (), (), False, "")
        if reported != self.reported:
            self.reported = reported
            self.world.send_all(self, Node.merge_view, reported)

    def hold_replies(self):
        for update in self.in_flight if "validate" in self.world.rules else ():
            update.must_validate = True

    def merge_view(self, sender, reported):
        self.agreement.reports[sender.name] = reported
        if self.agreement.awaits_layout and "hold" in self.world.rules:
            self.hold_replies()
        self.step(merged(self.agreement.state.epochs, reported.state.epochs))

    def may_begin(self):
        agreement = self.agreement
        if agreement.holds_updates and "hold" in self.world.rules:
            return False
        return all(
            coordinator(inputs) == self.name for inputs in (agreement.inputs, *agreement.earlier_inputs)
        )

    def begin(self):
        if self.may_begin():
            self.world.send_all(
                self, Node.answer, Update(self.agreement.inputs, self.agreement.earlier_inputs)
            )

    def answer(self, sender, update):
        self.world.send(self, sender, Node.commit, update, self.known)

    def commit(self, sender, update, known):
        if update.saw is None and update.inputs is self.agreement.inputs and self.may_begin():
            update.saw = self.known | known
            self.known = update.saw | {update}
            self.in_flight.add(update)
            self.world.send_all(self, Node.store, update, self.known)

    def give_up(self):
        self.in_flight = set()
        self.step()

    def store(self, sender, update, known):
        if self.world.rng.random() < 0.3:
            # A full queue or a relay has lost the write.
            return
        self.known |= known
        self.world.send(self, sender, Node.acknowledge, update)

    def acknowledge(self, sender, update):
        if update in self.in_flight:
            self.in_flight.remove(update)
            if not update.must_validate:
                self.world.acknowledged.append(update)
            self.step()


class World:
    def __init__(self, seed, rules, members):
        self.members = members
        self.rng, self.rules, self.acknowledged = random.Random(seed), rules, []
        self.links = {pair: deque() for pair in permutations(NAMES, 2)}
        self.nodes = {name: Node(name, self) for name in NAMES}
        self.layout = 0

    def send(self, sender, receiver, *message):
        self.links[sender.name, receiver.name].append(message)

    def send_all(self, sender, *message):
        for receiver in self.nodes.values():
            if receiver is not sender:
                self.send(sender, receiver, *message)

    def is_right(self):
        rng = self.rng
        speeds = {pair: rng.choice((1, 10, 10)) for pair in self.links}
        for node in self.nodes.values():
            node.step()
        for _ in range(250):
            node, draw = self.nodes[rng.choice(NAMES)], rng.random()
            state, busy = node.agreement.state, [pair for pair, link in self.links.items() if link]
            if draw < 0.015:
                node.step(demoting(state.epochs, [rng.choice(self.members)]))
            elif draw < 0.06 and state.is_demoted(node.name):
                node.step(merged(state.epochs, {node.name: state.epochs[node.name] + 1}))
            elif draw < 0.065:
                self.layout += 1
            elif draw < 0.07:
                node.give_up()
            elif draw < 0.15:
                node.step(layout=self.layout)
            elif draw < 0.35 or not busy:
                node.begin()
            else:
                (pair,) = rng.choices(busy, [speeds[candidate] for candidate in busy])
                method, *arguments = self.links[pair].popleft()
                method(self.nodes[pair[1]], self.nodes[pair[0]], *arguments)
        return self.is_totally_ordered()

    def deliver(self, *links):
        for sender, receiver in links:
            while link := self.links[sender, receiver]:
                method, *arguments = link.popleft()
                method(self.nodes[receiver], self.nodes[sender], *arguments)

    def is_totally_ordered(self):
        return all(
            first in second.saw or second in first.saw for first, second in combinations(self.acknowledged, 2)
        )


SCOPES = pytest.mark.parametrize("members", [NAMES, NAMES[:2]], ids=["cluster", "site"])


@SCOPES
def test_acknowledged_updates_are_totally_ordered(members):
    worlds = [World(seed, RULES, members) for seed in range(400)]
    assert [seed for seed, world in enumerate(worlds) if not world.is_right()] == []
    assert sum(len(world.acknowledged) for world in worlds) > 1000


@SCOPES
@pytest.mark.parametrize("missing", RULES[:3])
def test_each_rule_is_needed(missing, members):
    assert not all(World(seed, set(RULES) - {missing}, members).is_right() for seed in range(1000))


def return_concurrently(a, b):
    a.step({"a": 2, "b": 1, "c": 1})
    b.step({"a": 1, "b": 2, "c": 1})


def adopt_a_layout_alone(a, b):
    b.step(layout=1)


@pytest.mark.parametrize("holds", [True, False])
@pytest.mark.parametrize("diverge", [return_concurrently, adopt_a_layout_alone])
def test_a_key_has_one_coordinator_after_all_its_primaries_were_demoted(diverge, holds):
    world = World(0, RULES if holds else RULES[:3], NAMES)
    world.rng.random = lambda: 1
    a, b, _ = world.nodes.values()
    a.step(dict.fromkeys(NAMES, 1))
    world.deliver(*[*world.links] * 3)
    diverge(a, b)
    b.begin()
    world.deliver("bc", "cb", "ac", "ca")
    a.begin()
    world.deliver("ac", "ca", "bc", "cb", *[*world.links] * 3)
    assert world.is_totally_ordered() == holds
