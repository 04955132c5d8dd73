cimport cython

from sadik.commands.execution.admission cimport Admission
from sadik.commands.core.call cimport Call, run_command
from sadik.commands.core.command cimport Command
from sadik.commands.core.job cimport Job
from sadik.commands.handlers.lua.interpreter cimport Interpreter
from sadik.commands.handlers.lua.script_store cimport ScriptStore
from sadik.commands.core.session cimport Session
from sadik.features.transactions.transaction cimport Transaction


cdef Py_ssize_t _ASKS_BEFORE_GUESSING


@cython.final
cdef class CommitScope:
    cdef Call _call
    cdef object _bucket, _first, _home, _outer
    cdef dict _groups
    cdef bint _is_undecided
    cdef readonly bint is_free

    cpdef begin(self)
    cpdef end(self)
    cdef bint takes(self, list keys) except -1


@cython.final
cdef class ScriptRun:
    cdef Call _call
    cdef ScriptStore _scripts
    cdef Admission _admission
    cdef Session _session
    cdef CommitScope _commit_scope
    cdef list _keys, _later, _lines
    cdef Py_ssize_t _used_first, _log_first, _size_max, _kept_bytes
    cdef set _listed, _fetched_listings
    cdef dict _deferred_deletes, _last_replies
    cdef bint _read_only

    @cython.locals(call=Call, job=Job, transaction=Transaction, interpreter=Interpreter, savepoint=Py_ssize_t)
    cpdef reply(self, name, arguments)
    @cython.locals(
        call=Call, session=Session, nested=Job, command=Command, transaction=Transaction, blanks=Py_ssize_t
    )
    cpdef call(self, protocol, list words)
    @cython.locals(transaction=Transaction)
    cdef _check_size(self)
    cdef _call_keyless(self, Job nested)
