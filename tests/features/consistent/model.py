"""The protocol of exact buckets as a short program: one partition, two keys, five nodes, random schedules.

    python -m tests.features.consistent.model --schedules 100000        # none may fail
    python -m tests.features.consistent.model --without "both sets"     # some must fail

The model decides by the product's ``voting``. Any node may hold an election at any time. Messages are late or
lost, nodes lose power, clocks jump, and the voters change. In each schedule one node's disk may also rot, be
wiped or go back in time.

A value is the list of all writes to its key. So the answers are linearizable if they all lie on one list, and
each has the writes that were known when its request began. Sound copies at one position must also be equal.

Each of these rules is needed:

[promise] A replica follows no ballot below the highest that it has seen.
[leave] A replica that promises to a higher ballot leaves its owner.
[sync] A replica speaks only of states that are on its disk.
[own sync] The owner counts itself only for rounds that are on its disk.
[new run] A node that starts again uses no ballot of its runs before.
[majority] A new owner starts from a copy that a majority of the voters is not ahead of.
[sound source] The source of that copy is sound.
[same source] The source gives records only while it has the position that it has told of.
[new stamp] A term begins at a position of its own ballot.
[order] A follower takes the owner's messages in order, and without a gap.
[confirm writes] An answer waits until a majority has stored its writes.
[confirm reads] A read waits for a round that began after it ran.
[whole] A follower confirms nothing while it copies.
[compare] A replica takes a position without a comparison only if no record has changed in between.
[remove] A replica removes the records that its source lacks.
[hold] A write to a key that is compared already joins the differences.
[mixed] A replica that stores a part of the differences is no longer sound.
[unreadable] A replica with an unreadable record gives no copy, and answers no request from it.
[new life] A replica that may have forgotten something is a new voter.
[both sets] While the voters change, the old and the new set must both agree.
[overtaken] A node removes its copy only when a majority of other voters has it.
[expire] The owner ends an expired key by a write, before a request sees the key.
[pass once] A node that has passed a request on does not send it again.
[switch] A replica drops plain writes once it knows that the bucket is exact.
"""

from __future__ import annotations

import argparse
import random
import re
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from itertools import count

from sadik.features.consistent import voting
from sadik.features.consistent.voting import (
    INCOMPLETE,
    INTACT,
    MIXED,
    NO_BALLOT,
    NO_POSITION,
    UNVERIFIED,
    Ballot,
    Copy,
    Position,
    Voter,
)

RULES = re.findall(r"^\[(.+)\]", __doc__, re.MULTILINE)
NAMES, KEYS = "vwxyz", "ab"
CORRUPT, EXPIRED = "rotten", ("expired", 0)
STEPS = 600
FAULTS = ("elect", "lose", "cut", "crash", "jump", "move", "give_back", "plain", "rot", "wipe", "restore")
MOMENTS = ("on_ask", "on_copy", "on_records", "on_join", "on_message", "on_compare", "on_confirm")


@dataclass
class State:
    """All that a replica keeps on disk. Each change replaces ``records``."""

    incarnation: int
    promised: Ballot = NO_BALLOT
    position: Position = NO_POSITION
    condition: int = INCOMPLETE
    changed: int = 0
    records: dict = field(default_factory=dict)

    def copy(self):
        return Copy(self.incarnation, self.promised, self.position, self.condition, self.changed, "")


@dataclass(eq=False)
class Session:
    """The session between a leader and one follower. Each of the two uses only its own fields."""

    owner: str
    follower: str
    # The leader's fields.
    sent: int = 0
    incarnation: int = 0
    confirmed: int = 0
    # The follower's fields.
    taken: int = 0
    round: int = 0
    position: Position = NO_POSITION


@dataclass(eq=False)
class Copying:
    """The keys that are not compared yet, and the differences in memory."""

    left: list
    held: dict = field(default_factory=dict)


@dataclass(eq=False)
class Election:
    ballot: Ballot
    copies: dict
    source: str = ""
    voters: tuple = ()
    is_salvaged: bool = False


@dataclass(eq=False)
class Term:
    base: Position
    own: Session
    talks: dict = field(default_factory=dict)
    round: int = 1
    voters_round: int = 1
    confirmed: int = 0
    waiters: deque = field(default_factory=deque)


class Node:
    """A replica. Its ``role`` is a ``Term``, the ``Session`` with its leader, an ``Election``, or None."""

    def __init__(self, world, name):
        self.world, self.lacks, self.name = world, world.lacks, name
        self.is_strong = False
        self.disk = self.backup = State(world.number())
        self.start()

    def start(self):
        self.state, self.role, self.copying, self.unsent = replace(self.disk), None, None, []
        self.run = 0 if self.lacks("new run") else self.world.number()
        self.skew, self.survey = 0, {}

    def send(self, to, *message):
        self.world.links.setdefault((self.name, to), deque()).append(message)

    def send_durably(self, to, *message):
        self.unsent.append((to, *message))
        if self.lacks("sync" if to != self.name else "own sync"):
            self.send(*self.unsent.pop())

    def sync(self):
        if self.disk != self.state:
            self.disk = State(**vars(self.state))
            self.world.on_stored(self.disk)
        for message in self.unsent:
            self.send(*message)
        self.unsent = []

    def store(self, changes):
        records = self.state.records | changes
        self.state.records = {key: value for key, value in records.items() if value is not None}

    def read(self, key):
        """Read a record. An unreadable one makes the replica mark its copy unverified and drop its role."""
        value = self.state.records.get(key)
        if value is not CORRUPT:
            return value
        if self.lacks("unreadable"):
            return None
        self.state.condition, self.role = min(self.state.condition, UNVERIFIED), None
        return CORRUPT

    # Elections.

    def promise(self, ballot):
        if ballot > self.state.promised:
            self.state.promised = ballot
            if not (self.lacks("leave") and isinstance(self.role, Session)):
                self.role = None

    def elect(self):
        seen_ballot = self.world.nodes[self.world.rng.choice(NAMES)].disk.promised
        self.promise(Ballot(max(seen_ballot, self.state.promised).number + 1, self.name, self.run))
        self.role = Election(self.state.promised, {})
        self.sync()
        for name in NAMES:
            self.send(name, "on_ask", self.name, self.role.ballot)

    def on_ask(self, sender, ballot):
        if self.is_strong:
            self.promise(ballot)
            self.send_durably(sender, "on_copy", self.name, self.state.copy())

    def on_copy(self, sender, copy):
        election = self.role
        if not isinstance(election, Election) or election.source or copy.promised != election.ballot:
            return
        copies = election.copies
        copies[sender] = copy
        if self.name not in copies:
            return
        if self.lacks("sound source"):
            copies = {name: replica_copy._replace(condition=INTACT) for name, replica_copy in copies.items()}
        source = voting.source_of(copies, self.name)
        if self.lacks("majority"):
            source = next(
                (name for name, replica_copy in copies.items() if replica_copy.condition == INTACT), None
            )
        if source:
            election.voters = copies[source].position.voters
        elif len(copies) == len(NAMES) and self.name in self.world.assigned:
            source = voting.last_resort(copies, self.name)
            election.voters = (tuple(Voter(name, copies[name].incarnation) for name in self.world.assigned),)
            election.is_salvaged = True
            self.world.on_salvage(copies[source])
        else:
            return
        election.source, best = source, election.copies[source]
        if source == self.name or (not election.is_salvaged and self.has_same(best.position, best.changed)):
            self.begin_term(election)
        else:
            self.copying = Copying(list(KEYS))
            self.ask_source(election)

    def has_same(self, base, changed):
        is_same = self.lacks("compare") or voting.is_unchanged(self.state.position, base, changed)
        return is_same and self.state.condition == INTACT

    def ask_source(self, election):
        request = election, election.copies[election.source].position, self.copying.left[0]
        self.send(election.source, "on_question", self.name, *request)

    def on_question(self, sender, election, position, key):
        state = self.state
        is_same = state.position == position and state.promised.node == sender
        is_intact = state.condition == INTACT or election.is_salvaged or self.lacks("sound source")
        if not is_intact or not (is_same or self.lacks("same source")):
            return
        if (value := self.read(key)) is not CORRUPT:
            self.send(sender, "on_records", election, value)
        elif election.is_salvaged:
            self.send(sender, "on_records", election, None)

    def on_records(self, election, value):
        if self.role is not election:
            return
        if not self.take_page(value, election.copies[election.source].position):
            self.ask_source(election)
            return
        if not election.is_salvaged:
            self.world.on_stored(self.state)
        self.begin_term(election)

    def take_page(self, value, position):
        """Take the source's record of the next key. Returns True if the copy is done."""
        copying, state = self.copying, self.state
        key = copying.left.pop(0)
        if value is not None or not self.lacks("remove"):
            copying.held[key] = value
        if not copying.left:
            self.store(copying.held)
            state.position, state.condition, state.changed = position, INTACT, position.stamp
        elif self.world.chance(0.5):
            self.store(copying.held)
            copying.held = {}
            if not self.lacks("mixed"):
                state.condition = min(state.condition, MIXED)
        return not copying.left

    # The leader.

    def begin_term(self, election):
        state, base = self.state, election.copies[election.source].position
        ballot = base.ballot if self.lacks("new stamp") and not election.is_salvaged else election.ballot
        state.position, state.condition = Position(ballot, base.stamp + 1, election.voters), INTACT
        if election.is_salvaged:
            state.changed = state.position.stamp
        self.role = Term(base, Session(self.name, self.name))
        self.send_durably(self.name, "on_confirm", self.role.own, 1, state.incarnation)
        for name in NAMES:
            if name != self.name and name in (*self.world.assigned, *voting.nodes_of(election.voters)):
                self.invite(name)

    def invite(self, name):
        term, state = self.role, self.state
        session = term.talks[name] = Session(self.name, name)
        self.send(
            name, "on_join", session, state.promised, term.round, state.position, term.base, state.changed
        )

    def tell(self, session, *message):
        session.sent += 1
        self.send(session.follower, "on_message", session, session.sent, *message)

    def send_round(self, changes, voters=None):
        term, state = self.role, self.state
        if changes or voters:
            ballot, timestamp, before = state.position
            state.position = Position(ballot, timestamp + 1, voters or before)
        if changes:
            self.store(changes)
            state.changed = state.position.stamp
        term.round += 1
        for session in term.talks.values():
            self.tell(session, "on_round", term.round, state.position, changes)
        self.send_durably(self.name, "on_confirm", term.own, term.round, state.incarnation)

    def on_request(self, request, hops):
        if isinstance(self.role, Term) and self.role.confirmed:
            self.serve(request)
        elif isinstance(self.role, Session) and hops < 2:
            for _ in range(1 + self.lacks("pass once")):
                self.send(self.role.owner, "on_request", request, hops + 1)

    def serve(self, request):
        term, now, seen, changes = self.role, self.world.now + self.skew, {}, {}
        for key in request.keys:
            value = self.read(key) or ()
            if value is CORRUPT:
                return
            if value and 0 < value[-1][1] <= now:
                value += (EXPIRED,)
                if not self.lacks("expire"):
                    changes[key] = value
            if request.writes:
                value = changes[key] = (*value, (request.name, request.ttl and now + request.ttl))
            seen[key] = value
        if self.lacks("confirm reads") and not changes and not term.waiters:
            self.world.on_answer(request, seen)
            return
        self.send_round(changes)
        if self.lacks("confirm writes") and changes:
            self.world.on_answer(request, seen)
        else:
            term.waiters.append((term.round, request, seen))

    def agreed(self, number):
        """The replicas that have confirmed a round."""
        talks = self.role.own, *self.role.talks.values()
        return [
            Voter(session.follower, session.incarnation) for session in talks if session.confirmed >= number
        ]

    def on_confirm(self, session, number, incarnation):
        term = self.role
        if not isinstance(term, Term) or session not in (term.own, *term.talks.values()):
            return
        session.confirmed, session.incarnation = max(session.confirmed, number), incarnation
        while voting.is_majority(self.state.position.voters, self.agreed(term.confirmed + 1)):
            term.confirmed += 1
        while term.waiters and term.waiters[0][0] <= term.confirmed:
            self.world.on_answer(*term.waiters.popleft()[1:])

    def on_compare(self, session, key):
        is_follower = isinstance(self.role, Term) and session in self.role.talks.values()
        if is_follower and (value := self.read(key)) is not CORRUPT:
            self.tell(session, "on_page", value)

    def tick(self):
        """Invite a replica again, or take the next step of a change of voters."""
        term, voters, world = self.role, self.state.position.voters, self.world
        name = world.rng.choice((*world.assigned, *voting.nodes_of(voters)))
        is_absent = name not in term.talks or (term.talks[name].confirmed < term.round and world.chance(0.2))
        if name != self.name and is_absent:
            self.invite(name)
        if term.confirmed < term.voters_round:
            return
        caught_up = self.agreed(1)
        incarnations = dict(voters[-1]) | dict(caught_up)
        wanted = tuple(Voter(name, incarnations.get(name, 0)) for name in world.assigned)
        is_ready = {*wanted} <= {*voters[0], *caught_up} and voting.is_majority((wanted,), caught_up)
        if len(voters) > 1:
            self.send_round({}, voters[1:])
            world.counts["changes of voters"] += 1
        elif wanted != voters[0] and is_ready:
            self.send_round({}, (wanted,) if self.lacks("both sets") else (voters[0], wanted))
        else:
            return
        term.voters_round = term.round

    # A follower.

    def on_join(self, session, ballot, number, position, base, changed):
        if not self.is_strong or (ballot < self.state.promised and not self.lacks("promise")):
            return
        self.promise(ballot)
        self.role, session.round, session.position = session, number, position
        is_same = self.has_same(base, changed) or self.has_same(position, changed)
        self.copying = Copying([] if is_same else list(KEYS))
        if is_same:
            self.state.position = position
        self.go_on(session)

    def on_message(self, session, number, kind, *message):
        if self.role is session and (number == session.taken + 1 or self.lacks("order")):
            session.taken = number
            getattr(self, kind)(session, *message)

    def on_round(self, session, number, position, changes):
        session.round, session.position = number, position
        if not (left := self.copying.left):
            self.store(changes)
            self.state.position = position
            self.state.changed = position.stamp if changes else self.state.changed
        elif not self.lacks("hold"):
            self.copying.held |= {key: value for key, value in changes.items() if key not in left}
        self.confirm(session)

    def on_page(self, session, value):
        self.take_page(value, session.position)
        self.go_on(session)

    def go_on(self, session):
        if self.copying.left:
            self.send(session.owner, "on_compare", session, self.copying.left[0])
        self.confirm(session)

    def confirm(self, session):
        if not self.copying.left or self.lacks("whole"):
            self.send_durably(session.owner, "on_confirm", session, session.round, self.state.incarnation)

    def give_back(self):
        """Remove a copy that the layout assigns elsewhere, based on replies that may be outdated."""
        state, wanted = self.state, self.world.assigned
        if self.role is not None or self.name in wanted or state.position == NO_POSITION:
            return
        if self.lacks("overtaken") or voting.is_superseded(state.position, self.survey, self.name):
            state.condition, state.records = INCOMPLETE, {}
            self.world.counts["copies given back"] += 1
        self.survey = {name: self.world.nodes[name].disk.copy() for name in wanted}


@dataclass
class Request:
    """``known`` has the writes that clients had seen when the request began."""

    name: str
    keys: str
    writes: bool
    ttl: int
    known: dict


class World:
    """One schedule. Each name in ``FAULTS`` is a method, which takes the affected node."""

    def __init__(self, seed, without=""):
        rng = self.rng = random.Random(seed)
        self.lacks, self.number = without.__eq__, count(1).__next__
        self.now, self.counts, self.is_intact = 1000, Counter(), True
        self.known, self.stored = dict.fromkeys(KEYS, ()), {}
        # The links with messages in flight, and the links that are stalled.
        self.links, self.frozen = {}, set()
        self.nodes = {name: Node(self, name) for name in NAMES}
        self.assigned = sorted(rng.sample(NAMES, 3))
        self.loser = self.nodes[rng.choice(self.assigned)]
        # Each schedule has its own faults. They come in bursts, after one kind of message.
        self.faults = ["elect", "cut", *rng.choices(FAULTS, k=rng.randrange(1, 6))]
        self.moment, self.syncs = rng.choice(MOMENTS), rng.choice((0.2, 0.7, 1))

    def chance(self, share):
        return self.rng.random() < share

    def run(self):
        """Raises ``AssertionError`` for an answer that is not linearizable."""
        rng, nodes = self.rng, [*self.nodes.values()]
        for node in rng.sample(nodes, len(nodes)):
            self.plain(rng.choice(nodes))
            node.is_strong = True
        self.loser.elect()
        for _ in range(STEPS):
            self.now += 1
            ready = [pair for pair in self.links if pair not in self.frozen]
            if ready and self.chance(0.85):
                self.deliver(rng.choice(ready))
            elif (unsynced := [node for node in nodes if node.unsent]) and self.chance(0.6):
                rng.choice(unsynced).sync()
            elif not (leaders := [node for node in nodes if isinstance(node.role, Term)]):
                self.strike(nodes, 0.05 if ready else 1)
            elif self.chance(0.3):
                rng.choice(leaders).tick()
            else:
                self.call(rng.choice(leaders if self.chance(0.8) else nodes))
                self.strike(nodes, 0.02 if ready else 0.15)
        return self.counts

    def deliver(self, pair):
        kind, *message = self.take(pair)
        sender, receiver = self.nodes[pair[0]], self.nodes[pair[1]]
        getattr(receiver, kind)(*message)
        if receiver.unsent and self.chance(self.syncs):
            receiver.sync()
        if kind == self.moment:
            self.strike([sender, receiver], 0.1)

    def take(self, pair):
        return (self.links[pair] if len(self.links[pair]) > 1 else self.links.pop(pair)).popleft()

    def call(self, node):
        keys = self.rng.choice((*KEYS, KEYS))
        ttl = self.rng.choice((0, 0, 30))
        node.on_request(Request(f"{keys}{self.number()}", keys, self.chance(0.6), ttl, {**self.known}), 0)

    # The invariants.

    def on_stored(self, state):
        if state.condition == INTACT and CORRUPT not in state.records.values():
            records = self.stored.setdefault(state.position, state.records)
            assert records == state.records, f"two intact copies differ at {state.position[:2]}"

    def on_answer(self, request, seen):
        self.counts["answers"] += 1
        for key, value in seen.items():
            short, long = sorted((value, self.known[key]), key=len)
            assert long[: len(short)] == short, f"{key} has two histories: {short} and {long}"
            assert len(value) >= len(request.known[key]) + request.writes, f"{key} has gone back to {value}"
            names = [name for name, _ in value if name != EXPIRED[0]]
            assert len(names) == len({*names}), f"{key} has a write twice: {value}"
            self.known[key] = long
        if len(seen) > 1 and self.is_intact:
            scripts = [[name for name, _ in value if name.startswith(KEYS)] for value in seen.values()]
            assert scripts[0] == scripts[1], f"a script has run in part: {seen}"

    def on_salvage(self, copy):
        if copy.position != NO_POSITION:
            self.counts["salvages"] += 1
        # A mixed copy may have a part of a script whose outcome was unknown.
        self.is_intact &= copy.condition != MIXED

    # The faults.

    def strike(self, nodes, share):
        if self.chance(share):
            for fault in self.rng.choices(self.faults, k=self.rng.randrange(1, 4)):
                getattr(self, fault)(self.rng.choice(nodes))

    def elect(self, node):
        (node if self.chance(0.3) else self.nodes[self.rng.choice(self.assigned)]).elect()

    def lose(self, node):
        if self.links:
            self.take(self.rng.choice([*self.links]))

    def cut(self, node):
        """All links work again, except some of one node's."""
        others = self.rng.sample(NAMES, self.rng.choice((0, 2, 5)))
        pairs = [pair for other in others for pair in ((node.name, other), (other, node.name))]
        self.frozen = {pair for pair in pairs if pair[0] != pair[1] and self.chance(0.9)}

    def crash(self, node):
        """A power failure. Messages that were already sent may still arrive."""
        for name in NAMES:
            self.links.pop((name, node.name), None)
            if self.chance(0.5):
                self.links.pop((node.name, name), None)
        node.start()

    def jump(self, node):
        node.skew = self.rng.choice((-500, 0, 500))

    def move(self, node):
        self.assigned = sorted(self.rng.sample(NAMES, 3))

    def give_back(self, node):
        for replica in self.nodes.values():
            if replica.name not in self.assigned and self.chance(0.7):
                replica.role = None
                replica.give_back()

    def plain(self, node):
        """An eventually consistent write arrives from a node that has not learnt of the conversion."""
        if not node.is_strong or self.lacks("switch"):
            node.store({self.rng.choice(KEYS): ((f"plain{self.number()}", 0),)})
            node.sync()

    def rot(self, node):
        self.loser.store({self.rng.choice(KEYS): CORRUPT})
        self.loser.sync()

    def wipe(self, node):
        self.replace_disk(State(self.loser.disk.incarnation))

    def restore(self, node):
        if self.chance(0.5):
            self.loser.backup = self.loser.disk
        else:
            self.replace_disk(self.loser.backup)

    def replace_disk(self, disk):
        if not self.lacks("new life"):
            disk = replace(disk, incarnation=self.number(), condition=min(disk.condition, UNVERIFIED))
        self.loser.disk = disk
        self.crash(self.loser)


def first_failure(seeds, without="", counts=None):
    """The first seed whose schedule fails, with the reason; None if all hold."""
    for seed in seeds:
        try:
            found = World(seed, without).run()
        except AssertionError as error:
            return seed, str(error)
        if counts is not None:
            counts.update(found)
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--schedules", type=int, default=10_000)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--without", choices=RULES, default="", metavar="RULE")
    options, counts = parser.parse_args(), Counter()
    seeds = range(options.first_seed, options.first_seed + options.schedules)
    if failure := first_failure(seeds, options.without, counts):
        raise SystemExit("seed {}: {}".format(*failure))
    print(f"{len(seeds)} schedules hold:", ", ".join(f"{n} {name}" for name, n in counts.items()))


if __name__ == "__main__":
    main()
