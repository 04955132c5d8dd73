cimport cython

from sadik.commands.core.arguments cimport check_value_bytes, default_expiry_ms, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.counters cimport add_whole
from sadik.commands.handlers.datatypes.whole_collections cimport pick, scan
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record


cpdef check_kind(Record record, int kind)
cpdef _open(Call call)
@cython.locals(field=Record, at=Py_ssize_t, added=Py_ssize_t, words=list)
cdef _set_fields(Call call)
cpdef hset(Call call)
cpdef hmset(Call call)
cpdef hsetnx(Call call)
cpdef _values(Call call)
cpdef hget(Call call)
cpdef hmget(Call call)
cpdef hexists(Call call)
cpdef hstrlen(Call call)
cpdef hdel(Call call)
@cython.locals(element=Record)
cpdef remove(Call call, int kind)
@cython.locals(field=Record)
cpdef hgetdel(Call call)
@cython.locals(field=Record)
cpdef hincrby(Call call)
@cython.locals(field=Record)
cpdef hincrbyfloat(Call call)
cpdef _encoded(part, Call call)
cpdef hlen(Call call)
cpdef hscan(Call call)
cpdef hrandfield(Call call)
