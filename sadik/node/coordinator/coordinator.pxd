cimport cython

from sadik.comms.peers cimport Peers
from sadik.node.coordinator.calls cimport CommandForwarder
from sadik.node.data.batch_store cimport BatchStore


cdef class Coordinator(CommandForwarder):
    cdef readonly Peers peers
    cdef dict _told_levels
    # Only the attributes that requests use are declared.
    cdef dict __dict__
    cdef readonly BatchStore store
    cdef public object submit, events, watches, limits, one_coordinator, _exact_replication, _quorum_replication
    cdef public bint has_others, has_sites, takes_calls, takes_transactions
    cdef dict _exact_buckets

    cpdef replication_of(self, bucket)
    cdef bint _is_any_below(self, level) except -1
