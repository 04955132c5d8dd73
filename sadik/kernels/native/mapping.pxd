# The function that compiled modules call directly. Its contract is ../reference/mapping.py.

from libc.stdint cimport int64_t

cpdef Py_ssize_t write_at(int fd, data, int64_t offset) except -1
