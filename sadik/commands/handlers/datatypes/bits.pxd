cimport cython

from sadik.commands.core.arguments cimport check_string_bytes, default_expiry_ms, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.node.data.records cimport Record


cpdef parse_bit_offset(bytes argument, width=*)
@cython.locals(payload=bytes, offset=Py_ssize_t, byte_index=Py_ssize_t, bit=int)
cpdef getbit(Call call)
@cython.locals(changed=bytearray, offset=Py_ssize_t, byte_index=Py_ssize_t, bit=int, mask=int, old=int)
cpdef setbit(Call call)
@cython.locals(words=list)
cdef tuple _bit_range(Call call, Py_ssize_t first, Py_ssize_t length, bint keeps_order)
cdef bytes _bits(bytes payload, Py_ssize_t start, Py_ssize_t stop, int outside)
@cython.locals(payload=bytes, part=bytes)
cpdef bitcount(Call call)
@cython.locals(
    record=Record, payload=bytes, part=bytes, byte_index=Py_ssize_t, skipped=int, matching_bits=object
)
cpdef bitpos(Call call)
