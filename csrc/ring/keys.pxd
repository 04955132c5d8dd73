# Keys and values as the libraries accept them: any buffer, or text that stands for its UTF-8.

from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport uint8_t
from libc.string cimport memcpy

from buffers cimport Py_buffer, PyBuffer_Release, take_buffer
from hasher cimport b3_digest


cdef extern from *:
    """
    /* ASCII text is stored as its UTF-8, so it needs no copy. Only buf, len and obj are filled. */
    static inline int take_ascii(PyObject* text, Py_buffer* view) {
        if (!PyUnicode_IS_COMPACT_ASCII(text)) return 0;
        Py_INCREF(text);
        view->obj = text;
        view->buf = PyUnicode_DATA(text);
        view->len = PyUnicode_GET_LENGTH(text);
        return 1;
    }
    """
    bint take_ascii(object text, Py_buffer* view) noexcept


cdef inline int acquire_text(object source, Py_buffer* view, str what) except -1:
    """Read-only view of a buffer, or of the UTF-8 of text. `what` names the argument in an error."""
    if isinstance(source, str):
        if take_ascii(source, view):
            return 0
        from sadik.arguments import as_bytes
        source = as_bytes(source, what)
    return take_buffer(source, view)


cdef inline int digest_text(
    const uint8_t* prefix, Py_ssize_t prefix_length, object source, str what, uint8_t* out
) except -1:
    """Write the digest of a prefix, which may be empty, followed by a buffer or text."""
    cdef Py_buffer view
    cdef uint8_t stack[1024]
    cdef uint8_t* joined = stack
    acquire_text(source, &view, what)
    cdef size_t length = prefix_length + view.len
    if not prefix_length:
        b3_digest(<const uint8_t*>view.buf, length, out)
        PyBuffer_Release(&view)
        return 0
    if length > sizeof(stack):
        joined = <uint8_t*>PyMem_Malloc(length)
    if joined is NULL:
        PyBuffer_Release(&view)
        raise MemoryError
    memcpy(joined, prefix, prefix_length)
    memcpy(joined + prefix_length, view.buf, view.len)
    PyBuffer_Release(&view)
    b3_digest(joined, length, out)
    if joined != stack:
        PyMem_Free(joined)
    return 0
