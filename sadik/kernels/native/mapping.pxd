# The function that compiled modules call directly. Its contract is mapping.pyi, next to this file.

from libc.stdint cimport int64_t

cpdef Py_ssize_t write_at(int fd, data, int64_t offset) except -1
