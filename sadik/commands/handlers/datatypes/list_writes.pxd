cimport cython

from sadik.commands.core.arguments cimport check_value_bytes, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection, part_of
from sadik.node.data.records cimport Record


@cython.locals(target=OrderedCollection, words=list, values=list, count=Py_ssize_t)
cpdef push(bint left, bint creates, Call call)
@cython.locals(target=OrderedCollection, options=list, reply=list)
cpdef pop(bint left, Call call)
@cython.locals(target=OrderedCollection)
cpdef insert(Call call)
@cython.locals(target=OrderedCollection)
cpdef replace(Call call)
@cython.locals(target=OrderedCollection)
cpdef remove(Call call)
@cython.locals(source=Record, destination=Record)
cpdef move_between(Call call, bint from_left, bint to_left)
cpdef bint is_left(bytes word) except -1
cpdef move(Call call)
