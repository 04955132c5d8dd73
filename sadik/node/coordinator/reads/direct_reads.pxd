cimport cython

from sadik.kernels.native cimport packets
from sadik.kernels.native.batch cimport Batch
from sadik.node.coordinator.pending_batch cimport PendingBatch
from sadik.node.data.batch_store cimport BatchSpan

cdef int _OTHER, _WRITES, _ABSENT, _DIGEST_BYTES

@cython.locals(
    batch=Batch, allowed_partitions=bytes, local_status=bytes, shift=int, partition=int, first=Py_ssize_t,
    stop=Py_ssize_t,
    i=Py_ssize_t,
    routing=bytearray, kinds=bytearray, digests=bytearray,
)
cpdef choose(PendingBatch pending, BatchSpan span, routes, store, dict avoided, bint is_hop_slow)
@cython.locals(bases=dict, routing=bytearray, cursor=Py_ssize_t, is_listed=bint, answer=tuple)
cpdef list take_first_answers(PendingBatch pending, index, list differences)
@cython.locals(batch=Batch, sub_batch=Batch, bases=dict, merged=dict)
cpdef answer_direct(PendingBatch pending, runs, store)
