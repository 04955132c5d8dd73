cimport cython
from libc.stdint cimport int64_t

from sadik.kernels.native cimport frames, packets
from sadik.kernels.native.batch cimport Batch
from sadik.node.coordinator.batches cimport Batches
from sadik.node.coordinator.flight cimport Flight


@cython.final
cdef class ForwardService:
    cdef Batches _batches
    cdef object _peers, _instruments
    cdef list _waiting
    cdef dict _awaited

    cdef _run_waiting(self)
    @cython.locals(batches=Batches, batch=Batch, flight=Flight, now_ns=int64_t, layouts=list, timeouts_ms=list)
    cdef _run(self, list messages)
    cdef _run_singly(self, list messages)
    @cython.locals(frame=frames.Frame)
    cpdef _reply(self, list messages, list stops, Batch batch, runs)
