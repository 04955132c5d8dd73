cimport cython


@cython.final
cdef class Command:
    cdef public object name, word, flags, group, since, summary, subcommands, right, level, target
    cdef public object handler, awaited, waits, options, blind, combine, destination, positions, skipped
    cdef public object needs_task, by_word
    cdef public Py_ssize_t arity, first_key, last_key, step, count_at, element_at, element_step
    cdef public int need, kind
    cdef public bint pairs, writes, reads, blocks, is_script, is_for_scripts, is_queued, is_stateless
    cdef public bint has_one_key, uses_data, runs_alone, tries_first, is_lengthy, is_watch_command

    cpdef Py_ssize_t first_element(self, list arguments) except -1
    cpdef key_positions(self, arguments)
    cpdef list keys_in(self, list arguments)
    cdef Py_ssize_t _first_key_at(self) except -1
    @cython.locals(count=Py_ssize_t)
    cdef Py_ssize_t _keys_stop(self, arguments) except? -1


@cython.locals(number=Py_ssize_t, digit=cython.uchar)
cpdef Py_ssize_t number_of(bytes text) except -2
