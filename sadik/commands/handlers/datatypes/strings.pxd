from sadik.commands.core.arguments cimport check_value_bytes, default_expiry_ms, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.keyspace.expiry cimport change_expiry, getex_expiry, parse_expiry
from sadik.node.data.records cimport Record


cpdef get(Call call)
cpdef _meets_condition(options, Record record)
cpdef setnx(Call call)
cpdef setex(Call call)
cpdef psetex(Call call)
cpdef _set_with_ttl(Call call, bytes timer, command)
cpdef getset(Call call)
cpdef getdel(Call call)
cpdef getex(Call call)
cpdef mget(Call call)
cpdef mset(Call call)
@cython.locals(words=list, size=Py_ssize_t, at=Py_ssize_t, record=Record)
cpdef _set_pairs(Py_ssize_t first, Call call)
cpdef strlen(Call call)
cpdef append(Call call)
cpdef setrange(Call call)
cpdef rewrite(Call call, bytes payload)
cpdef getrange(Call call)
