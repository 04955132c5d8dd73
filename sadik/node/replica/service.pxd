cimport cython

from sadik.comms.peers cimport Peers
from sadik.kernels.native cimport frames, packets
from sadik.kernels.native.batch cimport Batch
from sadik.metrics.children cimport CounterChild
from sadik.node.data.batch_store cimport BatchStore

cdef int _MERGED, _KNOWN, _HINT, _REFILL, _EXCHANGE, _DATA, _READS_REPLY, _REPAIRS_REPLY


cdef class ReplicaService:
    cdef readonly BatchStore _store
    cdef object _sync, _hint_sync, _hints, _relays
    cdef list _received
    cdef CounterChild _reads_served
    cdef Peers _peers

    @cython.locals(
        batch=Batch, stops=list, reasons=list, replies=list, hint_replies=list, received=CounterChild,
        status=bytearray, number=Py_ssize_t, first=Py_ssize_t, stop=Py_ssize_t, index=Py_ssize_t, reason=int,
        worst=int, frame=frames.Frame
    )
    cpdef _on_sets(self, list messages, int kind=*)
    @cython.locals(stops=list, number=Py_ssize_t, frame=frames.Frame)
    cpdef _on_reads(self, list messages)
    cpdef _reply(self, int kind, list replies, sync, ticket)
    @cython.locals(lane=int)
    cpdef _on_synced(self, int kind, list replies, error)
