cimport cython

from sadik.kernels.native.batch cimport Batch


@cython.final
cdef class ChangeFeed:
    cdef public bint has_listeners, is_evicting
    cdef readonly object as_of_ms
    cdef readonly dict _key_listeners, _bucket_listeners, _tracked
    cdef readonly bytearray _filter
    cdef object _engine, _end_listener
    cdef list _ends, _removed


@cython.locals(
    digests=bytearray, indices=list, i=Py_ssize_t, high=Py_ssize_t, low=Py_ssize_t, half=cython.ulonglong,
    offset=Py_ssize_t
)
cdef list _with_listeners(Batch batch, bytearray key_filter, dict halves)
@cython.locals(writes=list, i=Py_ssize_t)
cdef list _written(Batch batch, Py_ssize_t first, Py_ssize_t stop)
