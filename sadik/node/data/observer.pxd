from sadik.kernels.native.batch cimport Batch


cdef class WriteObserver:
    cpdef update(self, Batch batch)
