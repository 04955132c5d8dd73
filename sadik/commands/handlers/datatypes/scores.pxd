cimport cython

from sadik.node.data.records cimport Record


cpdef parse_score(bytes text, refusal=*)
cpdef tuple parse_bound(bytes text)
cpdef unpack(payload)
cpdef score_of(Record member)
cpdef increase(Record member, amount)
@cython.locals(byte=cython.uchar, points=Py_ssize_t)
cdef bint _is_plain(bytes text) except -1
