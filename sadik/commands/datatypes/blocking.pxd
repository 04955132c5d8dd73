cimport cython

from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.datatypes.list_writes cimport is_left, move_between
from sadik.commands.datatypes.scores cimport parse_score
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record

cpdef _timeout_s(Call call, bytes text)
cpdef _parse_multi_pop(list arguments, ends)
cpdef _parse_positive(bytes text, refusal)
@cython.locals(owner=Record)
cpdef _pop_now(Call call, keys, bytes end, count)
cpdef pop_one_now(bytes end, Call call)
cpdef pop_several_now(ends, waits, Call call)
cpdef _pop_several_part(keys, bytes end, count, Call call)
cpdef _all_of_one_key(replies)
cpdef move_now(Call call)
cpdef _group(name)
