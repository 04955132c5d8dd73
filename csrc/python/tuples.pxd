# Named tuples as arguments and results of kernels.

from cpython.object cimport PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_Check, PyTuple_SET_ITEM

# Cython's own declaration takes a PyObject*, which is an incompatible pointer type in C.
cdef extern from "Python.h":
    object PyType_GenericAlloc(PyTypeObject* kind, Py_ssize_t items)


cdef inline tuple fields_of(object source):
    """View a named tuple as a `tuple`, which avoids a ten times slower `__getitem__` per index."""
    return <tuple>source if PyTuple_Check(source) else tuple(source)


cdef inline object named_tuple(object kind, tuple fields):
    """Make a named tuple without its constructor, which is Python code."""
    cdef Py_ssize_t i
    result = PyType_GenericAlloc(<PyTypeObject*>kind, len(fields))
    for i in range(len(fields)):
        # The tuple steals this reference.
        Py_INCREF(fields[i])
        PyTuple_SET_ITEM(result, i, fields[i])
    return result
