from sadik.commands.core.arguments cimport default_expiry_ms, parse_integer
from sadik.commands.core.call cimport Call
from sadik.node.data.records cimport Record


cpdef add_whole(Record record, amount, refusal=*)
cpdef add_amount(Record record, units, refusal=*)
cpdef _expire_new(Call call)
cpdef _increase(sign, Call call)
cpdef increase_by_float(Call call)
