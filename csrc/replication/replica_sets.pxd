# The quorum rule and its counters, inline for quorum.pyx: for each replica set of an operation, the replies
# that are needed, received and outstanding. sadik/kernels/reference/quorum_rule.py explains it.
#
# `owners` are the n primaries of a partition. `asked[j]` is the node that answers for `owners[j]`: that
# primary, its fallback, or `NO_NODE`.

from libc.stdint cimport int8_t, uint8_t, uint16_t

cdef enum:
    IN_ALL = 1
    IN_PRIMARIES = 2
    IN_NEXT = 4
    IN_NEXT_PRIMARIES = 8
    BASE_SETS = 4
    LOCAL_SET = 4       # The voters of a local quorum, and then the next ones.
    SITE_SETS = 6       # Two sets follow for each site: its current replicas, and its next ones.
    MOST_SITES = 28     # With more sites the bits of the replica sets would not fit into a word.

    # Special values of R or W: the table's local quorum, or a majority of the replicas in each site.
    OF_SITE = -1
    OF_EACH_SITE = -2

    NO_NODE = 0xFFFF


cdef struct Replies:    # the counts of one replica set
    int8_t needed
    int8_t received
    int8_t outstanding


cdef struct Local:      # the local quorum of one partition
    uint16_t voters     # a bit for each replica whose reply counts
    uint16_t needed


cdef struct Sites:
    uint8_t* of         # the site of each node; this node's site is 0
    int count


cdef inline bint has(const uint16_t* nodes, Py_ssize_t n, int wanted) noexcept nogil:
    cdef Py_ssize_t j
    for j in range(n):
        if nodes[j] == wanted:
            return True
    return False


cdef inline bint has_pair(
    const uint16_t* owners, const uint16_t* asked, Py_ssize_t n, int owner, int node
) noexcept nogil:
    """Whether a replica set asks this node on behalf of this owner."""
    cdef Py_ssize_t j
    for j in range(n):
        if owners[j] == owner and asked[j] == node:
            return True
    return False


cdef inline int own_copy(
    const Sites* sites, const uint16_t* owners, const uint16_t* asked, Py_ssize_t n, int me
) noexcept nogil:
    """The replica for which this node answers: itself, or an owner whose fallback it is, preferably in its site."""
    cdef Py_ssize_t j
    cdef int owner = me
    if has(owners, n, me):
        return owner
    for j in range(n):
        if asked[j] == me:
            owner = owners[j]
            if sites.of[owner] == sites.of[me]:
                break
    return owner


cdef inline bint is_voter(
    const Local* local, const uint16_t* owners, const uint16_t* asked, Py_ssize_t n, int owner, int node
) noexcept nogil:
    """Whether a node's reply for an owner counts in a local quorum."""
    cdef Py_ssize_t j
    for j in range(n):
        if owners[j] == owner and asked[j] == node:
            return local.voters >> j & 1
    return False


cdef inline void set_needs(
    Replies* replies, int next, const Sites* sites, const Local* local, const uint16_t* owners, Py_ssize_t n,
    int need, int primaries
) noexcept nogil:
    """Record the quorum that an operation needs from its current replicas (`next` 0) or its next ones (1)."""
    cdef Py_ssize_t j
    cdef int site, copies
    if need == OF_SITE and local == NULL:
        need = <int>(n // 2 + 1)
    replies[2 * next].needed = <int8_t>max(need, 0)
    replies[2 * next + 1].needed = <int8_t>primaries
    if need == OF_SITE:
        replies[LOCAL_SET + next].needed = <int8_t>local.needed
    for site in range(sites.count if need == OF_EACH_SITE else 0):
        copies = 0
        for j in range(n):
            copies += owners[j] != NO_NODE and sites.of[owners[j]] == site
        replies[SITE_SETS + 2 * site + next].needed = <int8_t>(copies // 2 + (copies > 0))


cdef inline int live_primaries(const uint16_t* owners, const uint16_t* asked, Py_ssize_t n) noexcept nogil:
    cdef Py_ssize_t j
    cdef int count = 0
    for j in range(n):
        count += asked[j] != NO_NODE and asked[j] == owners[j]
    return count


cdef inline void need_primaries(
    Replies* replies, int next, const uint16_t* owners, const uint16_t* asked, Py_ssize_t n, bint is_read,
    bint is_strict
) noexcept nogil:
    """Raise PR or PW to `primaries_needed` of sadik/kernels/reference/quorum_rule.py."""
    cdef int majority = <int>(n // 2 + 1), live = live_primaries(owners, asked, n)
    cdef Replies* primaries = &replies[2 * next + 1]
    if is_read and 0 < live < n:
        primaries.needed = <int8_t>max(primaries.needed, 1)
    if is_strict and majority <= live < n:
        primaries.needed = <int8_t>max(primaries.needed, min(replies[2 * next].needed, majority))


cdef inline int has_quorum(const Replies* replies, Py_ssize_t sets) noexcept nogil:
    """1 if each replica set has its quorum, 0 if one can no longer reach it, or -1 to wait."""
    cdef Py_ssize_t k
    cdef int outcome = 1
    for k in range(sets):
        if replies[k].received + replies[k].outstanding < replies[k].needed:
            return 0
        if replies[k].received < replies[k].needed:
            outcome = -1
    return outcome


cdef inline int farthest_asked(
    const Replies* replies, Py_ssize_t sets, int next, const Sites* sites, const Local* local, const uint16_t* owners,
    const uint16_t* asked, Py_ssize_t n,
) noexcept nogil:
    """The farthest site that an operation must ask to reach its quorum; MOST_SITES if it cannot reach it now.

    `sets` is the number of replica sets that are counted.
    """
    cdef Py_ssize_t j
    cdef int site, in_site, farthest = -1, live = 0, primaries = 0, voters = 0
    cdef int need = replies[2 * next].needed, need_voters = replies[LOCAL_SET + next].needed if sets > LOCAL_SET else 0
    cdef bint needs_fallbacks = live_primaries(owners, asked, n) < need
    for site in range(sites.count):
        in_site = 0
        for j in range(n):
            if asked[j] != NO_NODE and sites.of[asked[j]] == site:
                live += needs_fallbacks or asked[j] == owners[j]
                primaries += asked[j] == owners[j]
                voters += (local.voters >> j & 1) if need_voters else 0
                in_site += sites.of[owners[j]] == site
        if sets > SITE_SETS and replies[SITE_SETS + 2 * site + next].needed:
            if in_site < replies[SITE_SETS + 2 * site + next].needed:
                return MOST_SITES
            farthest = -1
        if farthest < 0 and live >= need and primaries >= replies[2 * next + 1].needed and voters >= need_voters:
            farthest = site
    return farthest if farthest >= 0 else MOST_SITES
