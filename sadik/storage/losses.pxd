cimport cython

from sadik.storage.log_files cimport Log


@cython.final
cdef class LossWatch:
    cdef object _engine, _known
    cdef Log _log

    cpdef bint has_new_losses(self) except -1
