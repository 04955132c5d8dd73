from sadik.commands.arguments cimport check_value_bytes, default_expiry_ms
from sadik.commands.call cimport Call

cpdef get(Call call)
cpdef put(Call call)
cpdef delete(Call call)
cdef _write(Call call, payload, metadata, covers)
cpdef write(Call call)
cdef bint _check_condition(Call call, list options) except -1
cdef _covers(Call call)
