# Native quorum coordination: routes the operations of a batch to nodes, and counts their replies.
# sadik/kernels/reference/quorum.py documents it, and defines place, share, owner and run.
#
# Each operation counts its replies in several replica sets: all asked nodes, and the primaries among them. A
# partition that is being rebalanced adds these two sets for its next replicas. A local quorum adds its
# voters, and `each` adds every site. An operation is decided when each set has its quorum, or when one set
# can no longer reach it.
#
# This file is over 600 lines, because routing, asking and counting all work on the same counts of one class.

from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc, PyMem_Realloc
from libc.stdint cimport int8_t, int32_t, int64_t, uint8_t, uint16_t, uint64_t
from libc.string cimport memcpy, memset

from buffers cimport PyBuffer_Release, acquire, require
from replica_sets cimport (
    IN_ALL, IN_NEXT, IN_NEXT_PRIMARIES, IN_PRIMARIES, MOST_SITES, NO_NODE, OF_EACH_SITE, BASE_SETS, LOCAL_SET,
    SITE_SETS, Local, Replies, Sites, farthest_asked, has, has_pair, has_quorum, is_voter, live_primaries,
    need_primaries, own_copy, set_needs,
)
from sadik.kernels.native.batch cimport (
    AGAIN_STATUS, AT_ASKING, AT_END, AT_HERE, AT_HERE_BLIND, AT_OTHER, AT_FALLBACK, FAILED_STATUS,
    NOTHING_STATUS, WRITE_BITS, Batch,
)
from updated_keys cimport Updated, is_update, is_updated, mark, mark_updates

FORWARD, WRITE, HINT, READ, MISSING, DISK, SPARE = range(7)
CLIENT, PEER, READER, AS_FALLBACK, ASKED = range(5)
NO_QUORUM, MISROUTED, HAS_FALLBACKS, CROSS_SITE, HAS_UPDATES = 1, 2, 4, 8, 16
ALL, PRIMARIES, NEXT, NEXT_PRIMARIES = 1, 2, 4, 8
LOCAL, EACH = -1, -2
SITES_MAX = 28

cdef enum:
    N_MAX = 16
    NODES_MAX = 0xFFFF

    TO_FORWARD = 0
    TO_WRITE = 1
    TO_HINT = 2
    TO_READ = 3
    IS_MISSING = 4
    TO_DISK = 5
    TO_SPARE = 6
    KINDS = 7

    FROM_CLIENT = 0
    FROM_PEER = 1
    FROM_READER = 2
    FROM_FALLBACK = 3
    FROM_ASKED = 4

    UNCOUNTED = 0
    WAITS = 1
    DECIDED = 2

    FOUND_NO_QUORUM = 1
    FOUND_MISROUTED = 2
    FOUND_FALLBACKS = 4
    FOUND_CROSS_SITE = 8
    FOUND_UPDATES = 16


cdef inline const Local* local_of(Table table, Py_ssize_t partition, bint write) noexcept:
    if table.local == NULL:
        return NULL
    return (table.local if write else table.read_local) + partition


cdef class Table:
    def __cinit__(
        self, int n, int me, int nodes, int partition_bits, primaries, reachable, coordinators,
        int next_n=0, next_primaries=None, next_reachable=None, sites=None, updaters=None,
        local=None, next_local=None, read_local=None,
    ):
        if not 0 <= n <= N_MAX or not 0 <= next_n <= N_MAX or not 0 <= partition_bits <= 16:
            raise ValueError("replica count or partition_bits is out of range (0 to 16)")
        if not -1 <= me < NODES_MAX or not 0 <= nodes <= NODES_MAX:
            raise ValueError("local node index or node count is out of range")
        self.n, self.next_n, self.me, self.nodes, self.shift = n, next_n, me, nodes, 16 - partition_bits
        self.partitions = <Py_ssize_t>1 << partition_bits
        self.primaries = self.take(primaries, n, "primaries")
        self.reachable = self.take(reachable, n, "reachable")
        self.coordinators = self.take(coordinators, 1, "coordinators")
        self.check(self.primaries, self.reachable, n)
        if next_n:
            self.next_primaries = self.take(next_primaries, next_n, "next_primaries")
            self.next_reachable = self.take(next_reachable, next_n, "next_reachable")
            self.check(self.next_primaries, self.next_reachable, next_n)
        if updaters is not None:
            self.updaters = self.take(updaters, 1, "updaters")
        if local is not None:
            self.local = self.take_local(local, "local")
            self.read_local = self.take_local(local if read_local is None else read_local, "read_local")
        if next_local is not None:
            self.next_local = self.take_local(next_local, "next_local")
        self.take_sites(sites)

    def __dealloc__(self):
        PyMem_Free(self.primaries)
        PyMem_Free(self.reachable)
        PyMem_Free(self.coordinators)
        PyMem_Free(self.next_primaries)
        PyMem_Free(self.next_reachable)
        PyMem_Free(self.updaters)
        PyMem_Free(self.local)
        PyMem_Free(self.next_local)
        PyMem_Free(self.read_local)
        PyMem_Free(self.sites.of)

    cdef Local* take_local(self, source, str name) except NULL:
        cdef Py_buffer view
        cdef Py_ssize_t i
        cdef Local* copied
        acquire(source, &view, self.partitions * sizeof(Local), name)
        copied = <Local*>PyMem_Malloc(self.partitions * sizeof(Local))
        if copied != NULL:
            memcpy(copied, view.buf, self.partitions * sizeof(Local))
        PyBuffer_Release(&view)
        if copied == NULL:
            raise MemoryError
        for i in range(self.partitions):
            if copied[i].needed > N_MAX:
                PyMem_Free(copied)
                raise ValueError("invalid local quorum: expected 0 to 16 for each partition")
        return copied

    cdef int take_sites(self, source) except -1:
        cdef Py_buffer view
        cdef int node
        self.sites.count = 1
        self.sites.of = <uint8_t*>PyMem_Calloc(self.nodes + 1, 1)
        if self.sites.of == NULL:
            raise MemoryError
        if source is None:
            return 0
        acquire(source, &view, self.nodes, "sites")
        memcpy(self.sites.of, view.buf, self.nodes)
        PyBuffer_Release(&view)
        for node in range(self.nodes):
            if self.sites.of[node] >= MOST_SITES:
                raise ValueError(f"invalid site list: expected {self.nodes} site numbers below {MOST_SITES}")
            self.sites.count = max(self.sites.count, self.sites.of[node] + 1)
        return 0

    cdef int check(self, const uint16_t* owners, const uint16_t* asked, Py_ssize_t n) except -1:
        cdef Py_ssize_t i
        for i in range(self.partitions * n):
            if owners[i] == NO_NODE and asked[i] != NO_NODE:
                raise ValueError("invalid routing table: a fallback node has no primary")
        return 0

    cdef uint16_t* take(self, source, Py_ssize_t width, str name) except NULL:
        cdef Py_buffer view
        cdef Py_ssize_t i, items = self.partitions * width
        cdef uint16_t* copied
        acquire(source, &view, 2 * items, name)
        try:
            copied = <uint16_t*>PyMem_Malloc(2 * items + 2)
            if copied == NULL:
                raise MemoryError
            memcpy(copied, view.buf, 2 * items)
        finally:
            PyBuffer_Release(&view)
        for i in range(items):
            if copied[i] != NO_NODE and copied[i] >= self.nodes:
                PyMem_Free(copied)
                raise ValueError(f"{name} has a node number that is out of range for {self.nodes} nodes")
        return copied

    cdef inline Py_ssize_t partition(self, const uint8_t* digest) noexcept nogil:
        return (<Py_ssize_t>digest[0] << 8 | digest[1]) >> self.shift


cdef class Tally:
    def __cinit__(self, Batch batch not None, list stops not None):
        cdef Py_ssize_t i, before = 0, stop, count = batch.count
        batch.check()
        self.batch = batch
        self.count = count
        self.runs = len(stops)
        self.tables = []
        self.ready = []
        self.memory = PyMem_Calloc(1, count + 8 * self.runs + 16)
        if self.memory == NULL:
            raise MemoryError
        self.stops = <int32_t*>self.memory
        self.left = self.stops + self.runs
        self.state = <uint8_t*>(self.left + self.runs)
        self.count_sets(2)
        for i in range(self.runs):
            stop = stops[i]
            if stop < before or stop > count:
                raise ValueError("invalid stops: expected ascending offsets ending at the batch size")
            self.stops[i] = <int32_t>stop
            self.left[i] = <int32_t>(stop - before)
            if stop == before:
                self.ready.append(i)
            before = stop
        if before != count:
            raise ValueError("invalid stops: expected ascending offsets ending at the batch size")

    def __dealloc__(self):
        cdef Py_ssize_t i
        for i in range(self.share_count):
            PyMem_Free(self.shares[i].index)
        PyMem_Free(self.shares)
        PyMem_Free(self.memory)
        PyMem_Free(self.replies)

    cdef int count_sets(self, Py_ssize_t sets) except -1:
        """Widen `replies` to hold counts for at least `sets` replica sets per operation."""
        cdef Py_ssize_t i
        cdef Replies* wider
        if sets <= self.sets:
            return 0
        wider = <Replies*>PyMem_Calloc(self.count * sets + 1, sizeof(Replies))
        if wider == NULL:
            raise MemoryError
        for i in range(self.count if self.sets else 0):
            memcpy(wider + i * sets, self.replies + i * self.sets, self.sets * sizeof(Replies))
        PyMem_Free(self.replies)
        self.replies, self.sets = wider, sets
        return 0

    # ---- routing ----

    cdef inline int coordinator_of(self, Py_ssize_t i, Table table, Py_ssize_t partition) noexcept:
        cdef const uint8_t* digest = <const uint8_t*>PyByteArray_AS_STRING(self.batch.digests) + 16 * i
        if table.updaters == NULL or not is_updated(&self.updated, digest):
            return table.coordinators[partition]
        if self.is_forwarded and table.updaters[partition] != table.me:
            return table.coordinators[partition]
        return table.updaters[partition]

    cdef int hold_updates(self, Py_ssize_t first, Py_ssize_t stop, Table table) except -1:
        """Mark as held the keys whose updates have no updater now, or were forwarded to the wrong node."""
        cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(self.batch.digests)
        cdef Py_ssize_t i
        cdef int updater
        for i in range(first, stop):
            updater = table.updaters[table.partition(digests + 16 * i)]
            if updater != table.me and (
                self.is_forwarded or updater == NO_NODE
            ) and is_updated(&self.updated, digests + 16 * i):
                if not self.is_forwarded or is_update(self.batch, i):
                    mark(&self.held, digests + 16 * i)
        return 0

    cpdef int route(
        self, Py_ssize_t first, Py_ssize_t stop, Table table, int r, int w, int pr, int pw, int source,
        bint are_updates, int next_w=0, int next_pw=0,
    ) except -1:
        require(table, "table")
        cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(self.batch.digests)
        cdef const uint8_t* kinds = <const uint8_t*>PyByteArray_AS_STRING(self.batch.kinds)
        cdef uint8_t* routing = <uint8_t*>PyByteArray_AS_STRING(self.batch.routing)
        cdef Py_ssize_t i, partition
        cdef const uint16_t* owners
        cdef const uint16_t* asked
        cdef const uint16_t* next_owners
        cdef const uint16_t* next_asked
        cdef Replies* replies
        cdef const Local* local
        cdef int coordinator, bit, farthest = 0, bits = 0
        cdef bint write, own, lacks_quorum, updates, is_strict
        self.batch.check()
        if not 0 <= first <= stop <= self.count:
            raise ValueError(f"invalid range {first} to {stop} for a batch of {self.count} operations")
        if min(r, w, next_w) < OF_EACH_SITE or min(pr, pw, next_pw) < 0 or max(r, w, pr, pw, next_w, next_pw) > N_MAX:
            raise ValueError("invalid quorum: expected 0 to 16, LOCAL or EACH")
        if (source == FROM_CLIENT or source == FROM_PEER) and not self.tables and self.batch.writes:
            mark_updates(&self.updated, &self.asking, self.batch)
            self.is_forwarded = source == FROM_PEER
        if self.updated.some and table.updaters != NULL:
            self.hold_updates(first, stop, table)
        self.has_read_quorum = source == FROM_ASKED
        self.tables.append((first, stop, table))
        if min(r, w, next_w) < 0:
            self.count_sets(SITE_SETS + 2 * table.sites.count * (min(r, w, next_w) == OF_EACH_SITE))
        elif table.next_n:
            self.count_sets(BASE_SETS)
        for i in range(first, stop):
            if routing[i] == AT_END:
                continue
            if is_updated(&self.held, digests + 16 * i):
                routing[i] = AT_END
                (<uint8_t*>PyByteArray_AS_STRING(self.batch.status))[i] = AGAIN_STATUS
                continue
            write = kinds[i] & WRITE_BITS != 0
            updates = table.updaters != NULL and (are_updates or is_updated(&self.updated, digests + 16 * i))
            if self.has_read_quorum and not write:
                routing[i] = AT_HERE
                continue
            replies = self.replies + i * self.sets
            partition = table.partition(digests + 16 * i)
            owners = table.primaries + partition * table.n
            asked = table.reachable + partition * table.n
            coordinator = self.coordinator_of(i, table, partition)
            lacks_quorum = coordinator == NO_NODE
            is_strict = updates or table.sites.count > 1
            if not lacks_quorum:
                local = local_of(table, partition, write)
                set_needs(replies, 0, &table.sites, local, owners, table.n, w if write else r, pw if write else pr)
                need_primaries(replies, 0, owners, asked, table.n, not write, is_strict)
                farthest = farthest_asked(replies, self.sets, 0, &table.sites, local, owners, asked, table.n)
                lacks_quorum = farthest == MOST_SITES
            if write and table.next_n and coordinator != NO_NODE:
                next_owners = table.next_primaries + partition * table.next_n
                next_asked = table.next_reachable + partition * table.next_n
                local = table.next_local + partition if table.next_local != NULL else NULL
                set_needs(replies, 1, &table.sites, local, next_owners, table.next_n, next_w, next_pw)
                need_primaries(replies, 1, next_owners, next_asked, table.next_n, False, is_strict)
                lacks_quorum |= farthest_asked(
                    replies, self.sets, 1, &table.sites, local, next_owners, next_asked, table.next_n
                ) == MOST_SITES
            bit = 0
            if lacks_quorum:
                routing[i], bit = AT_END, FOUND_NO_QUORUM
            elif source == FROM_READER:
                own = has(owners, table.n, table.me) or has(asked, table.n, table.me)
                routing[i] = AT_HERE if own else AT_HERE_BLIND
            elif source == FROM_FALLBACK or source == FROM_ASKED:
                routing[i] = AT_HERE
            elif coordinator != table.me:
                if source == FROM_PEER:
                    routing[i], bit = AT_END, FOUND_MISROUTED
                else:
                    routing[i] = AT_OTHER
            elif has(owners, table.n, table.me):
                routing[i] = AT_HERE
            else:
                routing[i], bit = AT_FALLBACK, FOUND_FALLBACKS
            if is_updated(&self.asking, digests + 16 * i):
                if routing[i] == AT_HERE:
                    if table.nodes > 1:
                        routing[i] = AT_ASKING
                elif routing[i] != AT_OTHER:
                    # The handler repeats the whole command, so its later operations must not run either.
                    mark(&self.held, digests + 16 * i)
                    routing[i] = AT_END
                    (<uint8_t*>PyByteArray_AS_STRING(self.batch.status))[i] = AGAIN_STATUS
                    continue
            bits |= bit
            if updates and write and routing[i] == AT_HERE:
                bits |= FOUND_UPDATES
            if routing[i] == AT_END:
                (<uint8_t*>PyByteArray_AS_STRING(self.batch.status))[i] = FAILED_STATUS
            elif farthest > 0:
                bits |= FOUND_CROSS_SITE
        return bits

    # ---- requests ----

    cpdef list ask(self, bint pending=False):
        cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(self.batch.digests)
        cdef const uint8_t* kinds = <const uint8_t*>PyByteArray_AS_STRING(self.batch.kinds)
        cdef const uint8_t* routing = <const uint8_t*>PyByteArray_AS_STRING(self.batch.routing)
        cdef const uint8_t* status = <const uint8_t*>PyByteArray_AS_STRING(self.batch.status)
        cdef const int64_t* made = <const int64_t*>PyByteArray_AS_STRING(self.batch.set_offsets)
        cdef const uint16_t* owners
        cdef const uint16_t* asked
        cdef const uint16_t* next_owners = NULL
        cdef const uint16_t* next_asked = NULL
        cdef Py_ssize_t i, j, partition, first, stop, next_n, run = 0
        cdef uint64_t sets
        cdef int farthest, nodes = 0
        cdef int32_t* slots
        cdef Table table
        cdef bint write, own, is_spare
        cdef list requests
        self.batch.check()
        if self.asked:
            raise ValueError("the batch has already been sent")
        for _, _, table in self.tables:
            nodes = max(nodes, table.nodes)
        # For each kind of share and each node, the head of its linked list in `shares`.
        slots = <int32_t*>PyMem_Malloc(4 * KINDS * (nodes + 1))
        if slots == NULL:
            raise MemoryError
        memset(slots, 255, 4 * KINDS * (nodes + 1))
        self.asked = True
        try:
            for first, stop, table in self.tables:
                for i in range(first, stop):
                    if routing[i] == AT_END or routing[i] == AT_FALLBACK or routing[i] == AT_ASKING:
                        continue
                    partition = table.partition(digests + 16 * i)
                    if routing[i] == AT_OTHER:
                        self.add(slots, nodes, TO_FORWARD, self.coordinator_of(i, table, partition), -1, 0, i)
                        continue
                    write = kinds[i] & WRITE_BITS != 0
                    self.reads += not write
                    self.writes += write
                    self.waiting += 1
                    self.state[i] = WAITS
                    if made[i + 1] == made[i] if write else status[i] > NOTHING_STATUS or self.has_read_quorum:
                        # Nothing to wait for: the local replica refused it, wrote nothing, or has read a
                        # quorum.
                        memset(self.replies + i * self.sets, 0, self.sets * sizeof(Replies))
                        continue
                    owners = table.primaries + partition * table.n
                    asked = table.reachable + partition * table.n
                    next_n = table.next_n if write else 0
                    if next_n:
                        next_owners = table.next_primaries + partition * next_n
                        next_asked = table.next_reachable + partition * next_n
                    if routing[i] == AT_HERE:
                        own = has(owners, table.n, table.me)
                        sets = IN_ALL | (IN_PRIMARIES if own else 0)
                        if next_n and has(next_asked, next_n, table.me):
                            # A fallback stored the write as a hint, so it is no primary even among the next
                            # replicas.
                            sets |= IN_NEXT | (IN_NEXT_PRIMARIES if own and has(next_owners, next_n, table.me) else 0)
                        sets = self.with_site(
                            sets, table, partition, own_copy(&table.sites, owners, asked, table.n, table.me),
                            table.me, write
                        )
                        if write and pending:
                            self.add(slots, nodes, TO_DISK, nodes, -1, sets, i)
                        else:
                            self.expect(i, sets)
                            self.count_reply(i, sets, True)
                    farthest = MOST_SITES
                    if not write and table.sites.count > 1:
                        farthest = farthest_asked(
                            self.replies + i * self.sets, self.sets, 0, &table.sites,
                            local_of(table, partition, False), owners, asked, table.n,
                        )
                    for j in range(table.n):
                        if asked[j] == table.me:
                            continue
                        sets = (
                            IN_NEXT if next_n and has_pair(next_owners, next_asked, next_n, owners[j], asked[j]) else 0
                        )
                        if asked[j] == NO_NODE:
                            if write and owners[j] != table.me and owners[j] != NO_NODE:
                                self.add(slots, nodes, IS_MISSING, owners[j], -1, 0, i)
                            continue
                        # The PRIMARIES bit of a replica set is one above its ALL bit, so a shift adds it.
                        sets |= IN_ALL
                        sets = self.with_site(
                            sets | sets << 1 if asked[j] == owners[j] else sets, table, partition, owners[j],
                            asked[j], write
                        )
                        if write:
                            if asked[j] == owners[j]:
                                self.add(slots, nodes, TO_WRITE, asked[j], -1, sets, i)
                            else:
                                self.add(slots, nodes, TO_HINT, asked[j], owners[j], sets, i)
                        else:
                            is_spare = table.sites.of[asked[j]] > farthest
                            if asked[j] != owners[j] and not is_spare:
                                is_spare = (
                                    0 < self.replies[i * self.sets].needed <= live_primaries(owners, asked, table.n)
                                )
                            self.add(
                                slots, nodes, TO_SPARE if is_spare else TO_READ, asked[j],
                                -1 if asked[j] == owners[j] else owners[j], sets, i,
                            )
                    for j in range(next_n):
                        if next_owners[j] == NO_NODE or has_pair(
                            owners, asked, table.n, next_owners[j], next_asked[j]
                        ):
                            continue
                        if next_asked[j] == NO_NODE or next_asked[j] == table.me:
                            # If this node is the fallback, its own copy counts, and the owner gets a hint. An
                            # owner that is also a current replica without a fallback is listed as MISSING
                            # already.
                            if not has_pair(owners, asked, table.n, next_owners[j], NO_NODE):
                                self.add(slots, nodes, IS_MISSING, next_owners[j], -1, 0, i)
                        elif next_asked[j] == next_owners[j]:
                            sets = self.with_site(
                                IN_NEXT | IN_NEXT_PRIMARIES, table, partition, next_owners[j], next_asked[j], True
                            )
                            self.add(slots, nodes, TO_WRITE, next_asked[j], -1, sets, i)
                        else:
                            sets = self.with_site(IN_NEXT, table, partition, next_owners[j], next_asked[j], True)
                            self.add(slots, nodes, TO_HINT, next_asked[j], next_owners[j], sets, i)
        finally:
            PyMem_Free(slots)
        requests = []
        for i in range(self.share_count):
            requests.append((
                self.shares[i].what, self.shares[i].node, self.shares[i].owner, self.shares[i].sets,
                PyBytes_FromStringAndSize(<const char*>self.shares[i].index, 4 * self.shares[i].count),
            ))
        while run < self.runs:
            i = self.stops[run - 1] if run else 0
            while i < self.stops[run]:
                self.look(i, run)
                i += 1
            run += 1
        return requests

    cdef inline uint64_t with_site(
        self, uint64_t sets, Table table, Py_ssize_t partition, int owner, int node, bint write
    ) noexcept:
        """Add the replica sets of `local` and `each` in which a node's reply for an owner counts."""
        cdef Py_ssize_t at = partition * table.n, next_at = partition * table.next_n
        cdef int site = table.sites.of[node]
        if self.sets <= BASE_SETS:
            return sets
        if sets & IN_ALL and table.local != NULL:
            sets |= is_voter(
                local_of(table, partition, write), table.primaries + at, table.reachable + at, table.n, owner, node
            ) << LOCAL_SET
        if sets & IN_NEXT and table.next_local != NULL:
            sets |= is_voter(
                table.next_local + partition, table.next_primaries + next_at, table.next_reachable + next_at,
                table.next_n, owner, node
            ) << (LOCAL_SET + 1)
        if SITE_SETS + 2 * site >= self.sets or site != table.sites.of[owner]:
            return sets
        site = SITE_SETS + 2 * site
        return sets | <uint64_t>(sets & IN_ALL != 0) << site | <uint64_t>(sets & IN_NEXT != 0) << (site + 1)

    cdef int add(
        self, int32_t* slots, int nodes, int what, int node, int owner, uint64_t sets, Py_ssize_t i
    ) except -1:
        """Add operation i to a share, and expect one more reply in each of these replica sets."""
        cdef int32_t* slot = &slots[what * (nodes + 1) + node]
        cdef Py_ssize_t at = slot[0]
        cdef Share* share
        cdef void* grown
        while at >= 0 and (self.shares[at].owner != owner or self.shares[at].sets != sets):
            at = self.shares[at].other
        if at < 0:
            if self.share_count == self.share_capacity:
                grown = PyMem_Realloc(self.shares, (2 * self.share_capacity + 8) * sizeof(Share))
                if grown == NULL:
                    raise MemoryError
                self.shares = <Share*>grown
                self.share_capacity = 2 * self.share_capacity + 8
            at = self.share_count
            self.shares[at] = Share(what, node, owner, sets, slot[0], 0, 0, NULL)
            self.share_count += 1
            slot[0] = <int32_t>at
        share = &self.shares[at]
        if share.count == share.filled:
            grown = PyMem_Realloc(share.index, 4 * (2 * share.filled + 16))
            if grown == NULL:
                raise MemoryError
            share.index = <int32_t*>grown
            share.filled = 2 * share.filled + 16
        share.index[share.count] = <int32_t>i
        share.count += 1
        self.expect(i, sets)
        return 0

    cdef inline void expect(self, Py_ssize_t i, uint64_t sets) noexcept:
        cdef Replies* replies = self.replies + i * self.sets
        while sets:
            replies.outstanding += sets & 1
            replies += 1
            sets >>= 1

    # ---- replies ----

    cpdef list settle(self, index, uint64_t sets, good=None):
        cdef Py_buffer view, marks
        cdef const uint8_t* good_ones = NULL
        cdef const int32_t* chosen
        cdef Py_ssize_t i, j, run = 0, count
        if sets >> self.sets:
            raise ValueError(f"the quorum tracker counts only {self.sets} replica sets")
        acquire(index, &view, 0, "index")
        try:
            count = view.len // 4
            chosen = <const int32_t*>view.buf
            if good is not None:
                acquire(good, &marks, count, "good")
                good_ones = <const uint8_t*>marks.buf
            try:
                for j in range(count):
                    i = chosen[j]
                    if not 0 <= i < self.count:
                        raise IndexError(f"operation index {i} is out of range")
                    self.count_reply(i, sets, good_ones == NULL or good_ones[j] != 0)
                    if self.state[i] != DECIDED:
                        run = self.run_of(i, run)
                        self.look(i, run)
            finally:
                if good_ones != NULL:
                    PyBuffer_Release(&marks)
        finally:
            PyBuffer_Release(&view)
        return self.take()

    cdef inline void count_reply(self, Py_ssize_t i, uint64_t sets, bint good) noexcept:
        cdef Replies* replies = self.replies + i * self.sets
        while sets:
            if sets & 1:
                replies.outstanding -= 1
                replies.received += good
            replies += 1
            sets >>= 1

    cdef inline Py_ssize_t run_of(self, Py_ssize_t i, Py_ssize_t near) noexcept:
        """The run that contains operation i. The search starts at run `near`, because operations mostly ascend."""
        if near and i < self.stops[near - 1]:
            near = 0
        while i >= self.stops[near]:
            near += 1
        return near

    cdef int look(self, Py_ssize_t i, Py_ssize_t run) except -1:
        """Decide an operation if its replies allow it. Only `finish` decides forwarded operations."""
        cdef int routing = (<uint8_t*>PyByteArray_AS_STRING(self.batch.routing))[i]
        cdef int outcome
        if self.state[i] == DECIDED or routing == AT_OTHER or routing == AT_FALLBACK or routing == AT_ASKING:
            return 0
        if routing != AT_END:
            outcome = has_quorum(self.replies + i * self.sets, self.sets)
            if outcome < 0:
                return 0
            if not outcome:
                (<uint8_t*>PyByteArray_AS_STRING(self.batch.status))[i] = FAILED_STATUS
                self.missed += 1
        self.waiting -= self.state[i] == WAITS
        self.state[i] = DECIDED
        self.left[run] -= 1
        if self.left[run] == 0:
            self.ready.append(run)
        return 0

    cpdef list take(self):
        cdef list ready = self.ready
        # The caller must not get the list to which later runs are added.
        self.ready = []
        return ready

    cpdef list finish(self, index):
        cdef Py_buffer view
        cdef Py_ssize_t i, j, run = 0
        acquire(index, &view, 0, "index")
        try:
            for j in range(view.len // 4):
                i = (<const int32_t*>view.buf)[j]
                if not 0 <= i < self.count:
                    raise IndexError(f"operation index {i} is out of range")
                run = self.run_of(i, run)
                (<uint8_t*>PyByteArray_AS_STRING(self.batch.routing))[i] = AT_END
                self.look(i, run)
        finally:
            PyBuffer_Release(&view)
        return self.take()

    def lacking(self, Py_ssize_t i):
        cdef Py_ssize_t k
        cdef Replies* replies
        if not 0 <= i < self.count:
            raise IndexError(f"operation index {i} is out of range")
        replies = self.replies + i * self.sets
        for k in range(self.sets):
            if replies[k].received < replies[k].needed:
                return 1 << k, replies[k].received, replies[k].needed
        return 0, 0, 0

    cpdef undecided(self, index):
        cdef Py_buffer view
        cdef Py_ssize_t i, j, count
        cdef bytes marks
        acquire(index, &view, 0, "index")
        try:
            count = view.len // 4
            marks = PyBytes_FromStringAndSize(NULL, count)
            for j in range(count):
                i = (<const int32_t*>view.buf)[j]
                if not 0 <= i < self.count:
                    raise IndexError(f"operation index {i} is out of range")
                PyBytes_AS_STRING(marks)[j] = self.state[i] != DECIDED
            return marks
        finally:
            PyBuffer_Release(&view)
