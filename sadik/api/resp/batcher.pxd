cimport cython

from sadik.api.resp.batch_window cimport BatchWindow
from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.resp cimport ClientBuffer

cdef int _ROUNDS_PER_TURN
cdef object _NEED_INPUT, _COMMAND, _ASIDE


cdef class Batcher:
    cdef public BatchWindow window
    cdef public object on_answered, _pipelines, _coordinator, _instruments, _clock, _operations_max, _bytes_max, _run_operations_max
    cdef public Py_ssize_t _value_bytes_max
    cdef public bint _loading

    cpdef is_loading(self)
    cpdef _run_batch(self, runs, Batch batch)
    cpdef _answer_bucket(self, runs, batch, numbers, bucket)
    cpdef _count(self, runs, batch, first, counts)
    cpdef _close(self, runs, numbers, needing)
    @cython.locals(buffer=ClientBuffer, commands=list, again=list, ended=list)
    cpdef list _run_mixed(self, runs, Batch batch, list others)


@cython.locals(buffer=ClientBuffer)
cdef list _buffers_with_work(list buffers)
