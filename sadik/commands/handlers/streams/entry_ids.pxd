cimport cython
from libc.stdint cimport uint64_t

from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport resp


cdef uint64_t _PART_MAX


@cython.locals(first=bytes, dash=bytes, second=bytes)
cpdef parse_id(bytes text, sequence=*)
cdef _part_of(bytes text)
cpdef bytes name_above(number)
cpdef id_text(number)
@cython.locals(number=uint64_t, at=Py_ssize_t, text=cython.p_uchar)
cdef uint64_t _number_at(bytes name, Py_ssize_t first) except? 0
cpdef bytes id_text_in(bytes name)
cpdef Py_ssize_t first_rank(OrderedCollection stream) except -1
cpdef bytes last_name_of(kernel.CollectionIndex collection)
cpdef bytes in_own_range(Call call, bytes name)
@cython.locals(time_ms=uint64_t, sequence=uint64_t)
cpdef bytes next_name(bytes wanted, bytes last, uint64_t now_ms, unsigned int mark)
cpdef parse_bound(bytes text, bint is_end)
cpdef last_id_of(kernel.CollectionIndex collection)
