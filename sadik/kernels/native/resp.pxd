# Parsers and client buffers, for compiled modules that use them directly. Their contract is ../reference/resp.py.

from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint64_t

from resp_run cimport Counts
from resp_text cimport Text
from sadik.kernels.native.batch cimport Batch


cdef class ClientBuffer


cdef class Parser:
    cdef readonly list arguments
    cdef readonly str refusal
    cdef public bint authenticated
    cdef public bint reads_only
    cdef Py_ssize_t bulk_bytes_max, request_bytes_max, arguments_max

    # The window: unread input is window[position:end], inside `held` or `store`.
    cdef Text window
    cdef Py_ssize_t position, end
    cdef bytes held
    cdef unsigned char* store
    cdef Py_ssize_t store_bytes
    cdef Py_ssize_t scanned         # bytes of the line at `position` that are known not to end it

    # These fields hold an incomplete command whose first bytes are no longer in the window.
    cdef list partial               # its finished elements
    cdef Py_ssize_t missing         # elements still to come
    cdef Py_ssize_t bulk_length     # of the element being read, or -1 before its header
    cdef Py_ssize_t request_bytes   # its bytes that have left the window
    cdef PyObject* growing          # the buffer of a long element that is still arriving
    cdef Py_ssize_t filled          # bytes in `growing`; for a dropped element, the bytes still to come
    cdef bint ready                 # `partial` is a whole command
    cdef str excess                 # why the command is refused; its elements are discarded on arrival

    cdef str failure

    cpdef Py_ssize_t buffered(self) noexcept
    cdef int take_in(self, data) except -1
    cdef inline void hold(self, bytes data)
    cdef int join(self, Text data, Py_ssize_t length) except -1
    cdef int reserve(self, Py_ssize_t need) except -1
    cdef int settle(self, bint waiting) except -1
    cdef void drop_store(self) noexcept
    cdef int fail(self, str text) except -1
    cdef int drop_command(self) except -1
    cdef int exceed(self, Py_ssize_t missing, str text) except -1
    cdef bint skip(self) noexcept
    cpdef str drop_fast(self)
    cpdef int pull(self, Batch batch, bytes prefix, Py_ssize_t operations_max) except -1
    cdef int advance(self, Batch batch, bytes prefix, Py_ssize_t operations_max) except -1
    cdef int take_whole(self, Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t operations_max) except -1
    cdef int resume(self) except -1
    cdef inline void consume(self, Py_ssize_t length) noexcept
    cdef int collect(self) except -1
    cdef int take_collected(
        self, Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t operations_max
    ) except -1
    cdef int hand_out(self, list arguments) except -1
    cdef Py_ssize_t find(self, unsigned char mark) noexcept
    cdef Text long_number(self, Py_ssize_t* value, str line_name, str number_name) except? NULL
    cdef int bulk_header(self, Py_ssize_t* length) except -1
    cdef int take_line(self) except -1


cdef class ReadyQueue:
    cdef readonly Py_ssize_t missing
    cdef readonly bint is_received
    cdef list lanes
    cdef object first, complete
    cdef int64_t turn

    cpdef expect(self, list lanes)
    cpdef forget(self)
    cpdef list take(self)
    cdef int enter(self, ClientBuffer lane, bint is_received) except -1


cdef class ClientBuffer(Parser):
    cdef readonly object owner
    cdef ReadyQueue line
    cdef public bint is_fast
    cdef public bint waiting
    cdef public bint needs_attention
    cdef public bint ignores_input
    cdef public bint dropped
    cdef public bytes prefix
    cdef public bint resp3
    cdef public object transport
    cdef public object seal
    cdef public int descriptor
    cdef public bint queued
    cdef readonly int64_t received
    cdef int64_t counted
    cdef int64_t expected_in
    cdef bint listed, is_corked

    cpdef enlist(self)
    cpdef wait(self)
    cpdef Py_ssize_t send(self, bytes data, bint has_more=*) except -1
    cpdef uncork(self)
    cdef Py_ssize_t push(self, Text data, Py_ssize_t length, bint has_more) except -1


cdef class Runs:
    cdef readonly list lanes
    cdef readonly list stops
    cdef Counts counts

    cpdef add(self, ClientBuffer lane, Py_ssize_t stop)
    cpdef wait(self)
    cpdef tuple take_counts(self)
    cpdef tuple answer(self, numbers, Batch batch, int64_t now_ms=*)


cpdef tuple take_fast(list lanes, Batch batch, Py_ssize_t operations_max, Runs runs)
cpdef bytes bulk(value)
cpdef bytes array(items)
cpdef bytes bulk_array(list items)
cpdef bytes int_reply(int64_t number)
cpdef bytes decimal(int64_t number)
cpdef bytes stream_id(uint64_t time_ms, uint64_t sequence)
cpdef bytes stream_name(uint64_t time_ms, uint64_t sequence, unsigned int mark)
