cimport cython

from sadik.commands.core.command cimport Command
from sadik.commands.core.session cimport Session
from sadik.commands.core.job cimport Job, Pipeline
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies
from sadik.features.transactions.transaction cimport Transaction


cdef list _NO_RECORDS
cdef int _ANY_NODE, _ELEMENT_BYTES_MAX


@cython.final
cdef class Call:
    cdef public Session session
    cdef public object server, options, now_ms
    cdef public Pipeline pipeline
    cdef public Transaction transaction
    cdef public Job job
    cdef public Record record
    cdef public bint is_nested
    cdef public list arguments, others, elements

    cdef _take(self, Job subject)
    cpdef CollectionIndex members(self, int kind)
    cpdef CollectionIndex members_of(self, bytes key, int kind)
    cpdef random(self)
    cpdef bint is_one_commit(self) except -1
    cpdef let_waiters_go_first(self, Record key_record)


@cython.locals(savepoint=Py_ssize_t, event_count=Py_ssize_t, call=Call)
cpdef run_command(server, Pipeline pipeline, Session session, Transaction transaction, Job job, Job subject)
@cython.locals(command=Command, transaction=Transaction, record=Record)
cdef _run_part(Call call, Job subject)
cdef _count_lookup(Transaction transaction, Record record)
@cython.locals(size=Py_ssize_t, at=Py_ssize_t)
cdef _open_other_keys(Call call, Job subject)
@cython.locals(key_record=Record, record=Record, size=Py_ssize_t, kind=int, name=bytes, at=Py_ssize_t)
cdef _open_elements(Call call, Job subject)
cdef _check_node(Call call, Record record)
