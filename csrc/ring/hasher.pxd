# Hashes a name with the cluster's hash function: the built-in BLAKE3, or a plug-in's `hasher`.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t
from libc.string cimport memcpy


cdef extern from "blake3.h" nogil:
    void b3_digest(const uint8_t* data, size_t length, uint8_t* out)


cdef inline int call_hasher(object hasher, const uint8_t* data, Py_ssize_t length, uint8_t* out) except -1:
    result = hasher(PyBytes_FromStringAndSize(<const char*>data, length))
    if not PyBytes_Check(result) or PyBytes_GET_SIZE(result) < 16:
        raise ValueError("invalid hash function result: expected at least 16 bytes")
    memcpy(out, PyBytes_AS_STRING(result), 16)
    return 0


cdef inline int hash_into(object hasher, const uint8_t* data, Py_ssize_t length, uint8_t* out) except -1:
    """Write 16 bytes to `out`. None stands for BLAKE3."""
    if hasher is not None:
        return call_hasher(hasher, data, length, out)
    b3_digest(data, <size_t>length, out)
    return 0
