# C declarations of routing and quorum counting, for the compiled modules that use them directly. They are
# documented in ../reference/quorum.py.

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint64_t

from replica_sets cimport Local, Replies, Sites
from sadik.kernels.native.batch cimport Batch
from updated_keys cimport Updated


# The operations of a batch that go to one node in one message.
cdef struct Share:
    int what
    int node
    int owner
    uint64_t sets
    int other       # the next share of the same kind and node, or -1
    Py_ssize_t count
    Py_ssize_t filled
    int32_t* index


cdef class Table:
    cdef readonly int n, next_n, me, nodes
    cdef int shift
    cdef Py_ssize_t partitions
    cdef uint16_t* primaries    # (partitions, n)
    cdef uint16_t* reachable
    cdef uint16_t* coordinators
    cdef uint16_t* next_primaries   # (partitions, next_n); NULL where writes reach no second replica set
    cdef uint16_t* next_reachable
    cdef uint16_t* updaters         # (partitions,); NULL where any coordinator may update a key
    cdef Local* local               # (partitions,); NULL where a local quorum is a majority
    cdef Local* next_local
    cdef Local* read_local
    cdef Sites sites

    cdef int take_sites(self, source) except -1
    cdef Local* take_local(self, source, str name) except NULL
    cdef int check(self, const uint16_t* owners, const uint16_t* asked, Py_ssize_t n) except -1
    cdef uint16_t* take(self, source, Py_ssize_t width, str name) except NULL
    cdef inline Py_ssize_t partition(self, const uint8_t* digest) noexcept nogil


cdef class Tally:
    cdef readonly Batch batch
    cdef readonly Py_ssize_t missed, reads, writes, waiting
    cdef Py_ssize_t count, runs
    cdef Replies* replies       # by operation and replica set
    cdef Py_ssize_t sets        # replica sets that are counted
    cdef uint8_t* state         # of each operation: UNCOUNTED, WAITS or DECIDED
    cdef int32_t* stops
    cdef int32_t* left          # operations of each run that are not decided
    cdef void* memory
    cdef list tables            # (first, stop, Table) of each range of operations that was routed
    cdef list ready
    cdef bint asked
    cdef bint has_read_quorum      # all keys have already been read from the other replicas
    cdef bint is_forwarded      # another node has chosen this one as the coordinator
    cdef Updated updated, asking
    cdef Updated held           # keys with an update that no node can take in this batch
    cdef Share* shares
    cdef Py_ssize_t share_count, share_capacity

    cdef int count_sets(self, Py_ssize_t sets) except -1
    cdef inline int coordinator_of(self, Py_ssize_t i, Table table, Py_ssize_t partition) noexcept
    cdef int hold_updates(self, Py_ssize_t first, Py_ssize_t stop, Table table) except -1
    cpdef int route(
        self, Py_ssize_t first, Py_ssize_t stop, Table table, int r, int w, int pr, int pw, int source,
        bint are_updates, int next_w=*, int next_pw=*,
    ) except -1
    cpdef list ask(self, bint pending=*)
    cdef inline uint64_t with_site(
        self, uint64_t sets, Table table, Py_ssize_t partition, int owner, int node, bint write
    ) noexcept
    cdef int add(
        self, int32_t* slots, int nodes, int what, int node, int owner, uint64_t sets, Py_ssize_t i
    ) except -1
    cdef inline void expect(self, Py_ssize_t i, uint64_t sets) noexcept
    cpdef list settle(self, index, uint64_t sets, good=*)
    cdef inline void count_reply(self, Py_ssize_t i, uint64_t sets, bint good) noexcept
    cdef inline Py_ssize_t run_of(self, Py_ssize_t i, Py_ssize_t near) noexcept
    cdef int look(self, Py_ssize_t i, Py_ssize_t run) except -1
    cpdef list take(self)
    cpdef list finish(self, index)
    cpdef undecided(self, index)
