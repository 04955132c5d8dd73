cimport cython

from sadik.commands.arguments cimport option_word
from sadik.commands.call cimport Call
from sadik.commands.cross_partition cimport cross_slot_error
from sadik.node.data.records cimport Record

cpdef _copy_values(Record source, Record destination)
cpdef _copy_options(session, list arguments)
cpdef _leaves_database(session, list arguments)
cpdef _sadik_copy_options(Call call)
@cython.locals(source=Record, destination=Record)
cpdef copy(Call call)
@cython.locals(source=Record, destination=Record)
cpdef copy_with_context(Call call)
@cython.locals(source=Record, destination=Record)
cpdef rename_in_one_step(always, Call call)
