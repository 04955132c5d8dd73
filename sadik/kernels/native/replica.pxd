# The functions that compiled modules use directly. Their contract is ../reference/replica.py.

from libc.stdint cimport int64_t, uint32_t

from sadik.kernels.native.batch cimport Batch


cpdef apply(
    Batch batch, stored, actor, timestamp_first, timestamp_limit, int64_t now_ms, uint32_t value_bytes_max=*,
    bint asks=*, timestamp_earliest=*, series_earliest=*, run_context=*,
)
cpdef look(Batch batch, stored)
cpdef compare_batch(Py_ssize_t count, digests, fingerprints, stored_status, stored, stored_offsets)
cpdef tuple merge(Batch batch, stored, timestamp_limit, int64_t now_ms=*)
cpdef describe(Batch batch, list met, int64_t now_ms)
