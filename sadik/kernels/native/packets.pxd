# The functions that compiled modules use directly. Their contract is ../reference/packets.py.

from libc.stdint cimport uint32_t, uint64_t

from sadik.kernels.native.batch cimport Batch


cpdef bytes encode_sets(Batch batch, index, int reason, bytes owner=*)
cpdef bytes encode_operations(Batch batch, index, uint32_t timeout_ms, uint64_t layout)
cpdef bytes encode_reads(Batch batch, index)
cpdef bytes encode_answers(Batch batch, Py_ssize_t first, Py_ssize_t stop, bytes failures=*)
cpdef bytes encode_differences(compared, Py_ssize_t first, Py_ssize_t stop)
cpdef tuple decode_sets(list packets)
cpdef tuple decode_operations(list packets)
cpdef tuple decode_reads(list packets)
cpdef take_answers(Batch batch, index, bytes packet, wanted=*)
