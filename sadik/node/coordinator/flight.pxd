cimport cython

from sadik.kernels.native.batch cimport Batch


@cython.final
cdef class Flight:
    cdef public Batch batch
    cdef public object stops, done, options, tally, stored, began, deferred, shown, started_ns, begun_ns, deadline_ns
    cdef public bint is_fallback, is_far, is_part, is_internal, are_updates
    cdef public Py_ssize_t open, size
    cdef public dict merged, theirs
    cdef public list answered, reasons, held_runs
    cdef public object routes


@cython.final
cdef class ReplicaRequest:
    cdef readonly Flight flight
    cdef readonly int what
    cdef readonly object node, owner, sets, sent_ns, relay
    cdef readonly bytes index
