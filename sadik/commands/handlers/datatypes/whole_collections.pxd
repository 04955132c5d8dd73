cimport cython

from sadik.commands.core.arguments cimport default_expiry_ms, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.core.replies cimport encode
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record
from sadik.features.transactions.transaction cimport Transaction


@cython.final
cdef class Computation:
    cdef object _steps, _rest


@cython.final
cdef class Replacement:
    cdef object _key, _kind, _items, _expires_at_ms, _reply, _done, _expiries
    cdef list _part
    cdef bint _is_last

    @cython.locals(transaction=Transaction, key_record=Record, count=Py_ssize_t)
    cdef _write_part(self, Call call)
    @cython.locals(size=Py_ssize_t)
    cdef list _first_part(self)
    @cython.locals(size=Py_ssize_t)
    cdef list _next_part(self)


cpdef bint fits_one_commit(bytes key, Py_ssize_t count, Py_ssize_t size) except -1
cpdef take(Call call, Record key_record, list names)
@cython.locals(collection=kernel.CollectionIndex, matched=list, with_values=bint)
cpdef scan(Call call, int kind, bytes names_only=*)
@cython.locals(collection=kernel.CollectionIndex)
cpdef pick(Call call, int kind, bytes with_values=*, value_reply=*)
