cimport cython
from libc.stdint cimport int64_t

from sadik.storage.log_files cimport Log, LogTail


@cython.final
cdef class Appender:
    cdef public object segment_bytes_max, reserve_bytes
    cdef readonly object failed
    cdef readonly bint is_closed, has_usual_reserve
    cdef object _index, _no_segment
    cdef readonly LogTail _writer
    cdef Log _log

    cdef _index_step(self, writer, records, system)
    @cython.locals(log=Log, tail=int64_t)
    cdef _append(self, LogTail writer, bytes records)
    @cython.locals(written=Py_ssize_t)
    cdef _write(self, LogTail writer, tail, bytes records)
    @cython.locals(writer=LogTail, tail=int64_t, record=bytes)
    cpdef write_record(self, digest, name, value, space, flags)
    @cython.locals(writer=LogTail, tail=int64_t, records=bytes)
    cpdef write_batch(self, count, digests, names, name_starts, name_lengths, values, value_offsets, spaces, flags)
