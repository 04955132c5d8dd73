"""Redirects a built-in function, such as ``time.monotonic``, for all code that holds a reference to it.

To replace the module's attribute would miss ``from time import monotonic`` and default arguments. So this
module changes the function object itself, through its C fields (``PyCFunctionObject``), which have been the
same since CPython 3.8.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import BuiltinFunctionType
from typing import Any, Final

_API: Final = ctypes.pythonapi
_METH_VARARGS_AND_KEYWORDS: Final = 3
_Fields: Final = ctypes.c_void_p * 5
"""The fields after the object's header: definition, ``__self__``, module, weak references and vectorcall."""
_SELF: Final = 1
_WEAK_REFERENCES: Final = 3
_new_function: Final = ctypes.PYFUNCTYPE(ctypes.py_object, *[ctypes.c_void_p] * 3)(
    ("PyCFunction_NewEx", _API)
)


class _MethodDefinition(ctypes.Structure):
    _fields_ = (
        ("name", ctypes.c_char_p),
        ("function", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("docstring", ctypes.c_char_p),
    )


_CALL_SELF: Final = _MethodDefinition(
    b"redirected", ctypes.cast(_API.PyObject_Call, ctypes.c_void_p), _METH_VARARGS_AND_KEYWORDS, None
)
"""A function with this definition passes its arguments to its ``__self__``."""


@contextmanager
def redirected(function: BuiltinFunctionType, replacement: Callable[..., Any]) -> Iterator[None]:
    """Within the block, ``function(...)`` calls ``replacement(original, ...)``."""
    fields = _Fields.from_address(id(function) + object.__basicsize__)
    if type(function) is not BuiltinFunctionType or fields[_SELF] != id(function.__self__):
        raise TypeError(f"cannot redirect {function!r}: it is not a built-in function of CPython")
    definition, owner, module, _, vectorcall = fields[:]
    target = ctypes.py_object(partial(replacement, _new_function(definition, owner, module)))
    _API.Py_IncRef(target)
    try:
        # One assignment changes all fields, so that no other thread can call a half-changed function.
        fields[:] = [ctypes.addressof(_CALL_SELF), id(target.value), module, fields[_WEAK_REFERENCES], None]
        yield
    finally:
        fields[:] = [definition, owner, module, fields[_WEAK_REFERENCES], vectorcall]
        _API.Py_DecRef(target)
