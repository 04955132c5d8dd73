cimport cython

from sadik.commands.core.command cimport Command
from sadik.commands.core.session cimport Session
from sadik.commands.core.job cimport Job


cdef Py_ssize_t _KEY_BYTES_MAX, _WORD_BYTES_MAX


@cython.final
cdef class Admission:
    cdef public object commands, _queue_bytes_max
    cdef dict _by_word
    cdef bytes _last_word
    cdef Command _last

    @cython.locals(word=bytes)
    cpdef Command find(self, arguments)
    cpdef Job admit(self, Session session, Command command, arguments, bint is_new, bint loading)
    @cython.locals(arity=Py_ssize_t)
    cdef Command _check(self, Session session, Command command, arguments, bint loading)


cpdef note_outcome(Session session, Command command, reply)
@cython.locals(job=Job)
cpdef Job answered(arguments, reply)
@cython.locals(job=Job, keys=list, key=bytes)
cpdef Job job_of(Session session, Command command, arguments)
