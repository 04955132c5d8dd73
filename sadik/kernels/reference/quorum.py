"""Quorum coordination for a batch: routes each operation, counts the replies, and decides the outcome.

``node/coordinator/`` creates one ``Tally`` per batch, and calls it in this order:

1. ``route`` sets each operation's *place* (who coordinates it, see ``batch``) and the replies that it needs.
2. After the local replica has run its operations, ``ask`` lists the *shares*: the requests to other nodes.
3. ``settle`` counts each reply or failure, until every operation is *decided*: it has or cannot get a quorum.

An *owner* is a primary, and its *asked* node is that primary or its fallback. The *next* or *following*
replicas are those after a rebalancing. A *run* is a range of operations that is answered together. Updated
keys are tracked by ``mark_of``, a 12-bit hash, so a few other keys may be treated like them.
``quorum_rule.py`` has the rule that decides, and explains the *replica sets* in which replies are counted.
"""

from __future__ import annotations

from collections import Counter
from copy import copy
from typing import Final

from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.batch import (
    ADD,
    AGAIN,
    ASKING,
    DELETE,
    END,
    FAILED,
    FALLBACK,
    HERE,
    HERE_BLIND,
    MAKE,
    NOTHING,
    OTHER,
    UPDATES,
    WRITES,
    Batch,
    column_of,
    item,
    mark_of,
    numbers,
)
from sadik.kernels.reference.quorum_rule import has_quorum, primaries_needed
from sadik.kernels.reference.typed import HASH

# Kinds of shares. A share is the part of a batch that one node is asked to handle.
FORWARD: Final = 0
"""The node coordinates the operations."""
WRITE: Final = 1
"""The node stores the version sets as a primary."""
HINT: Final = 2
"""The node keeps the version sets as hints for a primary that is down."""
READ: Final = 3
"""The node compares its version sets with the coordinator's."""
MISSING: Final = 4
"""The node is down and has no fallback, so nothing is sent."""
DISK: Final = 5
"""The coordinator's own disk must sync the writes."""
SPARE: Final = 6
"""The node gets these reads only if another replica does not answer.

It is either in a remote site, or a fallback while enough primaries are up.
"""

# The origins of a batch.
CLIENT: Final = 0
"""The batch comes from clients. Its operations may be forwarded to another coordinator."""
PEER: Final = 1
"""Another node has forwarded the batch. Its operations are not forwarded again."""
READER: Final = 2
"""The batch has reads that this node coordinates, whichever nodes store the keys."""
AS_FALLBACK: Final = 3
"""This node coordinates the batch as a fallback for all primaries."""
ASKED: Final = 4
"""The batch's keys were just read from R replicas (place ASKING), so its reads need no other node."""

# Bits that ``route`` returns.
NO_QUORUM: Final = 1
"""Some operations cannot reach their quorum now."""
MISROUTED: Final = 2
"""Some operations belong to another coordinator, but may not be forwarded again."""
HAS_FALLBACKS: Final = 4
"""This node coordinates some operations as a fallback."""
CROSS_SITE: Final = 8
"""Some operations need a replica in another site for their quorum."""
HAS_UPDATES: Final = 16
"""This node coordinates some writes that only the node in ``updaters`` may coordinate."""

# Replica sets, as bits. Higher bits are (current, next) pairs: first the local voters, then each site.
ALL: Final = 1
PRIMARIES: Final = 2
NEXT: Final = 4
NEXT_PRIMARIES: Final = 8

# Site quorums, given instead of a number of replies.
LOCAL: Final = -1
"""The quorum that ``Table`` has in ``local``."""
EACH: Final = -2
"""A majority of the copies in every site that has some."""
SITES_MAX: Final = 28

_NO_NODE: Final = 0xFFFF
_N_MAX: Final = 16
_LOCAL_SET: Final = 4
"""The number of the replica set with the voters of a local quorum. That of the next voters follows."""
_SITE_SETS: Final = 6
"""From this number on, each site has two replica sets: its current and its next replicas."""
_NO_NODES: Final[tuple[list[int], list[int]]] = [], []


class Table:
    """This node's routing table for buckets with ``n`` replicas: the nodes of each partition.

    Args:
        me: This node's number, or -1.
        primaries, reachable: uint16, (partitions, n): each primary, and the node that is asked for it. That
            is the primary itself, a fallback, or 0xffff for none.
        coordinators: uint16, (partitions,).
        next_n, next_primaries, next_reachable: The replicas after a rebalancing, which get writes but no
            reads. ``next_n`` is 0 if none is in progress.
        sites: uint8, (nodes,): each node's site, numbered by distance; this node's is 0. None: a single site.
        updaters: uint16, (partitions,): the only node that may coordinate a key on which a client's batch has
            a read-modify-write: an update, an ADD, a DELETE, or a MAKE of a set or sorted set. It coordinates
            all of the batch's operations on that key. Updates are held back if this is 0xffff, or if they
            were forwarded here and this is another node. None: use ``coordinators``.
        local, next_local: uint16, (partitions, 2): a bit mask of the replicas whose replies count for
            ``LOCAL`` (the voters), and the replies needed. None: a majority of all replicas.
        read_local: Replaces ``local`` for reads.
    Raises:
        ValueError: Numbers out of range; sites of ``SITES_MAX`` or more.
    """

    def __init__(
        self,
        n: int,
        me: int,
        nodes: int,
        partition_bits: int,
        primaries: Buffer,
        reachable: Buffer,
        coordinators: Buffer,
        next_n: int = 0,
        next_primaries: Buffer | None = None,
        next_reachable: Buffer | None = None,
        sites: Buffer | None = None,
        updaters: Buffer | None = None,
        local: Buffer | None = None,
        next_local: Buffer | None = None,
        read_local: Buffer | None = None,
    ) -> None:
        if not 0 <= n <= _N_MAX or not 0 <= next_n <= _N_MAX or not 0 <= partition_bits <= 16:
            raise ValueError("replica count or partition_bits is out of range (0 to 16)")
        if not -1 <= me < _NO_NODE or not 0 <= nodes <= _NO_NODE:
            raise ValueError("local node index or node count is out of range")
        self.n, self.next_n, self.me, self.nodes, self._partition_bits = n, next_n, me, nodes, partition_bits
        self._replicas = self._pairs(primaries, reachable, n)
        self._coordinators = [row[0] for row in self._rows(coordinators, 1)]
        self._updaters = [] if updaters is None else [row[0] for row in self._rows(updaters, 1)]
        self._next_replicas = [_NO_NODES] * (1 << partition_bits)
        if next_n:
            if next_primaries is None or next_reachable is None:
                raise TypeError("next_primaries and next_reachable are required when next_n is set")
            self._next_replicas = self._pairs(next_primaries, next_reachable, next_n)
        self._local = [self._local_quorums(quorums) for quorums in (local, next_local)]
        self._site = [0] * nodes if sites is None else numbers(sites, "B")[:nodes]
        if len(self._site) < nodes or max(self._site, default=0) >= SITES_MAX:
            raise ValueError(f"invalid site list: expected {nodes} site numbers below {SITES_MAX}")
        self._for_reads = copy(self)
        if local is not None and read_local is not None:
            self._for_reads._local = [self._local_quorums(read_local), []]

    def _local_quorums(self, source: Buffer | None) -> list[tuple[int, int]]:
        """The voters of each partition as bits, and the replies needed."""
        if source is None:
            return []
        flat = numbers(source, "H")[: 2 << self._partition_bits]
        if len(flat) < 2 << self._partition_bits or max(flat[1::2]) > _N_MAX:
            raise ValueError("invalid local quorum: expected 0 to 16 for each partition")
        return list(zip(flat[::2], flat[1::2], strict=True))

    def _voters(self, following: int, partition: int) -> list[tuple[int, int]]:
        """The (owner, asked node) pairs whose replies count in a local quorum."""
        bits = self._local[following][partition][0] if self._local[following] else 0
        pairs = zip(*(self._next_replicas if following else self._replicas)[partition], strict=True)
        return [pair for position, pair in enumerate(pairs) if bits >> position & 1]

    def _pairs(self, primaries: Buffer, reachable: Buffer, n: int) -> list[tuple[list[int], list[int]]]:
        """The primaries of each partition, and the nodes that are asked for them."""
        pairs = list(zip(self._rows(primaries, n), self._rows(reachable, n), strict=True))
        for owners, asked in pairs:
            if any(owner == _NO_NODE != node for owner, node in zip(owners, asked, strict=True)):
                raise ValueError("invalid routing table: a fallback node has no primary")
        return pairs

    def _rows(self, source: Buffer, width: int) -> list[list[int]]:
        """The numbers of nodes, a row for each partition."""
        partitions = 1 << self._partition_bits
        flat = numbers(source, "H")[: partitions * width]
        if len(flat) < partitions * width:
            raise ValueError(
                f"routing table is too short for {partitions} partitions: got {len(flat)} entries"
            )
        if any(node != _NO_NODE and node >= self.nodes for node in flat):
            raise ValueError(f"node index in routing table is out of range for {self.nodes} nodes")
        return [flat[width * i : width * (i + 1)] for i in range(partitions)]

    def _partition(self, digest: bytes) -> int:
        return int.from_bytes(digest[:2], "big") >> (16 - self._partition_bits)


class _Count:
    """The counts of one operation's replies, for each replica set."""

    def __init__(self, run: int) -> None:
        self.run = run
        count = _SITE_SETS + 2 * SITES_MAX
        self.needed, self.received, self.outstanding = [0] * count, [0] * count, [0] * count
        self.waits = self.decided = False


class Tally:
    """Routes the operations of one batch, and counts their replies towards their quorums.

    Args:
        stops: The end of each run of operations. A run is reported when all its operations are decided.
    Attributes:
        missed: The number of operations that failed to reach their quorum. Their status is FAILED.
        reads, writes: The numbers of operations that this node coordinates.
        waiting: The number of those that are not decided yet.
    """

    def __init__(self, batch: Batch, stops: list[int]) -> None:
        batch._check()
        if sorted(stops) != stops or [0, *stops][-1] != batch.count or min(stops, default=0) < 0:
            raise ValueError("invalid stops: expected ascending offsets ending at the batch size")
        self.batch = batch
        self.missed = self.reads = self.writes = self.waiting = 0
        self._tables: list[tuple[int, int, Table]] = []
        self._updated: set[int] = set()
        self._asking: set[int] = set()
        self._held: set[int] = set()
        self._asked = self._has_read_quorum = self._is_forwarded = False
        self._least_quorum = 0
        self._counts: list[_Count] = []
        # Operations of each run that are not decided.
        self._left: list[int] = []
        for run, stop in enumerate(stops):
            self._left.append(stop - len(self._counts))
            self._counts += [_Count(run) for _ in range(self._left[run])]
        self._ready = [run for run, left in enumerate(self._left) if not left]

    def route(
        self,
        first: int,
        stop: int,
        table: Table,
        r: int,
        w: int,
        pr: int,
        pw: int,
        source: int,
        are_updates: bool,
        next_w: int = 0,
        next_pw: int = 0,
    ) -> int:
        """Set the places of operations ``first`` <= i < ``stop``, skipping those whose place is END.

        A key must be read from its replicas first if it has an update, or two kinds of writes on one address.
        All its operations then get ASKING instead of HERE, unless the cluster has one node. They get END and
        the status AGAIN if no primary can run them in a batch, or if the key's update is held back.

        Args:
            are_updates: All operations belong to updates, whatever their kinds.
            next_w, next_pw: Replies to a write that are needed from the next replicas.
        Returns:
            The bits NO_QUORUM to HAS_UPDATES. A refused operation has END and FAILED.
        """
        batch, bits = self.batch, 0
        batch._check_stretch(first, stop)
        quorums = [r, w, next_w, *(max(quorum, EACH) if quorum >= 0 else -99 for quorum in (pr, pw, next_pw))]
        if not all(EACH <= quorum <= _N_MAX for quorum in quorums):
            raise ValueError("invalid quorum: expected 0 to 16, LOCAL or EACH")
        if source in (CLIENT, PEER) and not self._tables:
            self._is_forwarded = source == PEER
            self._updated = {mark_of(batch.digest(i)) for i in range(batch.count) if _is_update(batch, i)}
            self._asking = {mark_of(batch.digest(i)) for i in range(batch.count) if _must_ask(batch, i)}
        self._held |= {mark_of(batch.digest(i)) for i in range(first, stop) if self._is_held(i, table)}
        self._has_read_quorum = source == ASKED
        self._tables.append((first, stop, table))
        self._least_quorum = min(self._least_quorum, r, w, next_w)
        for i in range(first, stop):
            if batch.routing[i] == END:
                continue
            if mark_of(batch.digest(i)) in self._held:
                batch.routing[i], batch.status[i] = END, AGAIN
                continue
            write = bool(batch.kinds[i] & WRITES)
            updates = bool(table._updaters) and (are_updates or mark_of(batch.digest(i)) in self._updated)
            if self._has_read_quorum and not write:
                batch.routing[i] = HERE
                continue
            need, partition = self._counts[i].needed, table._partition(batch.digest(i))
            coordinator, view = self._coordinator_of(i, table), table if write else table._for_reads
            if coordinator != _NO_NODE:
                is_strict = updates or any(table._site)
                _set_needs(need, 0, view, partition, *((w, pw) if write else (r, pr)), not write, is_strict)
                if write and table.next_n:
                    _set_needs(need, 1, table, partition, next_w, next_pw, False, is_strict)
            routing, bit = _choose_routing(view, partition, coordinator, need, source)
            if mark_of(batch.digest(i)) in self._asking:
                if routing == HERE and table.nodes > 1:
                    routing = ASKING
                elif routing not in (HERE, OTHER):
                    # The handler repeats the whole command, so its later operations must not run either.
                    self._held.add(mark_of(batch.digest(i)))
                    batch.routing[i], batch.status[i] = END, AGAIN
                    continue
            batch.routing[i] = routing
            bits |= bit | HAS_UPDATES * (updates and write and routing == HERE)
            if routing == END:
                batch.status[i] = FAILED
            elif _farthest_asked(need, 0, view, partition):
                bits |= CROSS_SITE
        return bits

    def _coordinator_of(self, i: int, table: Table) -> int:
        digest = self.batch.digest(i)
        partition = table._partition(digest)
        is_updated = bool(table._updaters) and mark_of(digest) in self._updated
        if is_updated and (not self._is_forwarded or table._updaters[partition] == table.me):
            return table._updaters[partition]
        return table._coordinators[partition]

    def _is_held(self, i: int, table: Table) -> bool:
        """Whether an operation's key has an update that has no updater, or was forwarded to another node."""
        digest = self.batch.digest(i)
        if not table._updaters or mark_of(digest) not in self._updated:
            return False
        updater = table._updaters[table._partition(digest)]
        if not self._is_forwarded:
            return updater == _NO_NODE
        return updater != table.me and _is_update(self.batch, i)

    def ask(self, pending: bool = False) -> list[tuple[int, int, int, int, bytes]]:
        """Count the local replica's results towards the quorums, and list the requests for other nodes.

        Args:
            pending: This node's writes count only once they are synced to disk.
        Returns:
            (share, node, the primary that it replaces or -1, replica sets that the reply counts in,
            operations as int32 each). A node gets one request for each share. It gets more if it is a
            fallback for other nodes, or is in different replica sets of different partitions.
        """
        if self._asked:
            raise ValueError("the batch has already been sent")
        self._asked = True
        shares: dict[tuple[int, int, int, int], list[int]] = {}
        for first, stop, table in self._tables:
            for i in range(first, stop):
                for share in self._shares_of(i, table, pending):
                    shares.setdefault(share, []).append(i)
                    _count(self._counts[i].outstanding, share[3], 1)
        for i in range(self.batch.count):
            self._decide(i)
        return [(*share, bytes(column_of("i", index))) for share, index in shares.items()]

    def _shares_of(self, i: int, table: Table, pending: bool) -> list[tuple[int, int, int, int]]:
        """The nodes that operation ``i`` involves, and the replica sets in which each one's answer counts."""
        batch, count, me = self.batch, self._counts[i], table.me
        partition = table._partition(batch.digest(i))
        if batch.routing[i] in (END, FALLBACK, ASKING):
            return []
        if batch.routing[i] == OTHER:
            return [(FORWARD, self._coordinator_of(i, table), -1, 0)]
        write = bool(batch.kinds[i] & WRITES)
        table = table if write else table._for_reads
        count.waits = True
        self.waiting += 1
        self.writes += write
        self.reads += not write
        if not batch.set(i) if write else batch.status[i] > NOTHING or self._has_read_quorum:
            # Nothing to wait for: the local replica refused it, wrote nothing, or has read a quorum.
            count.needed = [0] * len(count.needed)
            return []
        shares = []
        owners, asked = table._replicas[partition]
        next_owners, next_asked = table._next_replicas[partition] if write else _NO_NODES
        if batch.routing[i] == HERE:
            # A fallback stored the write as a hint, so it is no primary even among the next replicas.
            is_primary = me in owners
            own_sets = ALL | PRIMARIES * is_primary
            if me in next_asked:
                own_sets |= NEXT | NEXT_PRIMARIES * (is_primary and me in next_owners)
            served = [owner for owner, node in zip(owners, asked, strict=True) if node == me]
            copy = min(
                served, key=lambda owner: (owner != me, table._site[owner] != table._site[me]), default=me
            )
            own_sets = self._with_site(own_sets, table, partition, copy, me)
            if write and pending:
                shares.append((DISK, table.nodes, -1, own_sets))
            else:
                _count(count.received, own_sets, 1)
        current = list(zip(owners, asked, strict=True))
        following = list(zip(next_owners, next_asked, strict=True))
        farthest = SITES_MAX if write else _farthest_asked(count.needed, 0, table, partition)
        for owner, node in current:
            sets = ALL | NEXT * ((owner, node) in following)
            if node == me:
                continue
            if node == _NO_NODE:
                if write and owner not in (me, _NO_NODE):
                    shares.append((MISSING, owner, -1, 0))
                continue
            is_primary = node == owner
            sets = self._with_site(sets | (sets << 1) * is_primary, table, partition, owner, node)
            share = READ if table._site[node] <= farthest else SPARE
            if not is_primary and share == READ:
                live = sum(primary == other != _NO_NODE for primary, other in current)
                share = SPARE if 0 < count.needed[0] <= live else READ
            if write:
                share = WRITE if is_primary else HINT
            shares.append((share, node, -1 if is_primary else owner, sets))
        for owner, node in following:
            if owner == _NO_NODE or (owner, node) in current:
                continue
            if node in (me, _NO_NODE):
                # An owner that is also a current replica without a fallback is listed as MISSING already.
                if (owner, _NO_NODE) not in current:
                    shares.append((MISSING, owner, -1, 0))
            elif node == owner:
                sets = self._with_site(NEXT | NEXT_PRIMARIES, table, partition, owner, node)
                shares.append((WRITE, node, -1, sets))
            else:
                shares.append((HINT, node, owner, self._with_site(NEXT, table, partition, owner, node)))
        return shares

    def _with_site(self, sets: int, table: Table, partition: int, owner: int, node: int) -> int:
        """Add the replica sets of ``LOCAL`` and ``EACH`` in which a node's reply for an owner counts."""
        for following, bit in enumerate((ALL, NEXT)):
            if sets & bit and self._least_quorum < 0:
                sets |= ((owner, node) in table._voters(following, partition)) << _LOCAL_SET + following
                if self._least_quorum == EACH and table._site[node] == table._site[owner]:
                    sets |= 1 << _SITE_SETS + 2 * table._site[node] + following
        return sets

    def settle(self, index: Buffer, sets: int, good: Buffer | None = None) -> list[int]:
        """Count a node's reply to the operations at ``index``, or its failure to reply.

        Args:
            sets: The replica sets that its answer counts in, as ``ask`` gave them.
            good: uint8 for each of them: whether its answer counts. None: for all.
        Returns:
            Runs that are decided now.
        """
        chosen = numbers(index, "i")
        marks = [1] * len(chosen) if good is None else numbers(good, "B")
        if len(marks) < len(chosen):
            raise ValueError(f"'good' is too short: expected {len(chosen)} bytes, got {len(marks)}")
        for i, mark in zip(chosen, marks, strict=False):
            self.batch._check_index(i)
            _count(self._counts[i].outstanding, sets, -1)
            _count(self._counts[i].received, sets, mark != 0)
            self._decide(i)
        return self.take()

    def _decide(self, i: int) -> None:
        """Decide an operation if that can be done."""
        count = self._counts[i]
        routing = self.batch.routing[i]
        if count.decided or routing in (OTHER, FALLBACK, ASKING):
            return
        outcome = routing == END or has_quorum(count.needed, count.received, count.outstanding)
        if outcome is None:
            return
        if not outcome:
            self.batch.status[i] = FAILED
            self.missed += 1
        count.decided = True
        self.waiting -= count.waits
        self._left[count.run] -= 1
        if not self._left[count.run]:
            self._ready.append(count.run)

    def take(self) -> list[int]:
        """The decided runs that no call has returned yet."""
        ready, self._ready = self._ready, []
        return ready

    def finish(self, index: Buffer) -> list[int]:
        """Decide operations whose statuses were set elsewhere; returns the runs that are decided now."""
        for i in numbers(index, "i"):
            self.batch._check_index(i)
            self.batch.routing[i] = END
            self._decide(i)
        return self.take()

    def undecided(self, index: Buffer) -> bytes:
        """A uint8 for each operation at ``index``, which is set if the operation is not decided."""
        chosen = numbers(index, "i")
        for i in chosen:
            self.batch._check_index(i)
        return bytes(not self._counts[i].decided for i in chosen)

    def lacking(self, i: int) -> tuple[int, int, int]:
        """The first replica set that lacks replies: (set, replies received, replies needed), or zeros."""
        self.batch._check_index(i)
        count = self._counts[i]
        for which, (got, need) in enumerate(zip(count.received, count.needed, strict=True)):
            if got < need:
                return 1 << which, got, need
        return 0, 0, 0


def _count(numbers: list[int], sets: int, change: int) -> None:
    """Add ``change`` to the count of each replica set in the bit mask ``sets``."""
    for which in range(len(numbers)):
        if sets >> which & 1:
            numbers[which] += change


def _must_ask(batch: Batch, i: int) -> bool:
    """Whether the key must be read first: for an update, or a write after one of another kind."""
    kind, before = batch.kinds[i], item(batch.previous, "i", i)
    return bool(kind & UPDATES or (kind & WRITES and before >= 0 and batch.kinds[before] != kind))


def _is_update(batch: Batch, i: int) -> bool:
    """Whether clients act on an operation's result, so that one node must coordinate all such operations."""
    kind = batch.kinds[i]
    if kind == MAKE:
        return batch.payload(i) != bytes((HASH,))
    return bool(kind & UPDATES) or kind in (ADD, DELETE)


def _set_needs(
    need: list[int],
    following: int,
    table: Table,
    partition: int,
    wanted: int,
    primaries: int,
    is_read: bool,
    is_strict: bool,
) -> None:
    """Record the quorum needed from the current replicas, or from the ``following`` ones."""
    owners, asked = (table._next_replicas if following else table._replicas)[partition]
    if wanted == LOCAL and not table._local[following]:
        wanted = len(owners) // 2 + 1
    live = sum(node == owner != _NO_NODE for node, owner in zip(asked, owners, strict=True))
    primaries = primaries_needed(primaries, wanted, len(owners), live, is_read=is_read, is_strict=is_strict)
    need[2 * following : 2 * following + 2] = max(wanted, 0), primaries
    if wanted == LOCAL:
        need[_LOCAL_SET + following] = table._local[following][partition][1]
    elif wanted == EACH:
        for site, copies in Counter(table._site[owner] for owner in owners if owner != _NO_NODE).items():
            need[_SITE_SETS + 2 * site + following] = copies // 2 + 1


def _farthest_asked(need: list[int], following: int, table: Table, partition: int) -> int:
    """The farthest site that an operation must ask for its quorum; ``SITES_MAX`` if it cannot get one now."""
    owners, asked = (table._next_replicas if following else table._replicas)[partition]
    live = [(owner, node) for owner, node in zip(owners, asked, strict=True) if node != _NO_NODE]
    primaries = [node for owner, node in live if node == owner]
    wanted = need[2 * following]
    groups = [
        (wanted, primaries if wanted <= len(primaries) else [node for _, node in live]),
        (need[2 * following + 1], primaries),
        (need[_LOCAL_SET + following], [node for _, node in table._voters(following, partition)]),
    ]
    for site, count in enumerate(need[_SITE_SETS + following :: 2]):
        if count:
            in_site = [node for owner, node in live if table._site[owner] == table._site[node] == site]
            groups.append((count, in_site))
    farthest = 0
    for count, nodes in groups:
        sites = [0, *sorted(table._site[node] for node in nodes if node != _NO_NODE)]
        farthest = max(farthest, sites[count] if count < len(sites) else SITES_MAX)
    return farthest


def _choose_routing(
    table: Table, partition: int, coordinator: int, need: list[int], source: int
) -> tuple[int, int]:
    """Choose an operation's place. Also returns the bit that it adds to the result of ``route``."""
    owners, asked = table._replicas[partition]
    if coordinator == _NO_NODE or SITES_MAX in [
        _farthest_asked(need, following, table, partition) for following in (0, 1)
    ]:
        return END, NO_QUORUM
    if source == READER:
        return (HERE if table.me in owners + asked else HERE_BLIND), 0
    if source in (AS_FALLBACK, ASKED):
        return HERE, 0
    if coordinator != table.me:
        return (END, MISROUTED) if source == PEER else (OTHER, 0)
    return (HERE, 0) if table.me in owners else (FALLBACK, HAS_FALLBACKS)
