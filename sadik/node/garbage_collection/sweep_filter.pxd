cimport cython

from sadik.kernels.native cimport versions
from sadik.node.ranges cimport range_of

@cython.locals(
    digests=bytes, names=bytes, values=bytes, bucket=bytes, name_lengths=list, value_lengths=list,
    is_strong=bint, is_wanted=bint, is_key=bint,
    at=Py_ssize_t, key_at=Py_ssize_t, name_at=Py_ssize_t, name_stop=Py_ssize_t, value_at=Py_ssize_t, value_stop=Py_ssize_t,
)
cpdef bytes select_candidates(page, engine, buckets, proven, set strong, set hiding)
@cython.locals(text=cython.p_char)
cdef bytes _part(bytes data, Py_ssize_t start, Py_ssize_t stop)
