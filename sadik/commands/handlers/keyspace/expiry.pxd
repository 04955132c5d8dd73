from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.node.data.records cimport Record


cpdef parse_expiry(Call call, bytes option, bytes argument, command)
cpdef change_expiry(Record record, now_ms, when)
cpdef tuple getex_expiry(list arguments)
cpdef write_expiring(Record record, now_ms, bytes payload, when, bytes metadata=*)
cpdef expire(command, unit_ms, bint relative, Call call)
cpdef remaining(unit_ms, bint absolute, Call call)
cpdef persist(Call call)
