# Buffer arguments of kernels: acquire a contiguous buffer, and check its length in bytes.
#
# A typed memoryview argument costs about 400 ns to acquire; the plain protocol costs about 50.
# Use: `cdef Py_buffer view; acquire(obj, &view, need, "name"); try: ... finally: PyBuffer_Release(&view)`.

from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, PyObject_GetBuffer


cdef extern from *:
    """
    /* Most buffers are bytes or bytearrays, which need no call. Only buf, len and obj are filled. */
    static inline int take_buffer(PyObject* source, Py_buffer* view) {
        if (PyBytes_CheckExact(source)) {
            view->buf = PyBytes_AS_STRING(source);
        } else if (PyByteArray_CheckExact(source)) {
            /* A bytearray with an export cannot be resized. */
            ((PyByteArrayObject*)source)->ob_exports++;
            view->buf = PyByteArray_AS_STRING(source);
        } else {
            return PyObject_GetBuffer(source, view, PyBUF_SIMPLE);
        }
        Py_INCREF(source);
        view->obj = source;
        view->len = Py_SIZE(source);
        return 0;
    }
    static inline void release_buffer(Py_buffer* view) {
        if (view->obj == NULL) return;
        if (PyByteArray_CheckExact(view->obj)) ((PyByteArrayObject*)view->obj)->ob_exports--;
        else if (!PyBytes_CheckExact(view->obj)) PyBuffer_Release(view);
        Py_CLEAR(view->obj);
    }
    """
    int take_buffer(object source, Py_buffer* view) except -1
    void PyBuffer_Release "release_buffer"(Py_buffer* view)


cdef inline int acquire(object source, Py_buffer* view, Py_ssize_t need, str name) except -1:
    """Read-only view of at least `need` bytes; ValueError names the argument when it is shorter."""
    take_buffer(source, view)
    if view.len < need:
        PyBuffer_Release(view)
        raise ValueError(f"{name} is too short: expected {need} bytes, got {view.len}")
    return 0


cdef inline int acquire_writable(object source, Py_buffer* view, Py_ssize_t need, str name) except -1:
    """Writable view of at least `need` bytes."""
    PyObject_GetBuffer(source, view, PyBUF_SIMPLE | PyBUF_WRITABLE)
    if view.len < need:
        PyBuffer_Release(view)
        raise ValueError(f"{name} is too short: expected {need} bytes, got {view.len}")
    return 0


cdef inline int require(object argument, str name) except -1:
    """Refuse None as an argument of a cpdef function, which cannot declare `not None`."""
    if argument is None:
        raise TypeError(f"{name} must not be None")
    return 0
