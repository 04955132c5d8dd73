"""Runs a command under a system call filter: ``seccomp.py ACTION DENIED_CALLS ADDRESS_FAMILIES COMMAND...``

ACTION is ``kill`` or an error name such as ``EPERM``. Both lists are separated by commas.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import sys
from typing import Final

# The constants of <seccomp.h>.
_ALLOW: Final = 0x7FFF0000
_ERRNO: Final = 0x00050000
_KILL_PROCESS: Final = 0x80000000
_EQUAL: Final = 4
_FAMILIES: Final = 64
"""Linux has fewer address families than this."""


class _Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("mask", ctypes.c_uint64),
    )


def main(action: str, calls: str, families: str, *command: str) -> None:
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(_ALLOW))

    def deny(call: str, result: int, *comparisons: _Comparison) -> None:
        # A negative number stands for a call of another architecture, or one that the library does not know.
        if (number := library.seccomp_syscall_resolve_name(call.encode())) >= 0:
            conditions = (_Comparison * len(comparisons))(*comparisons)
            error = library.seccomp_rule_add_array(
                rules, ctypes.c_uint32(result), number, len(comparisons), conditions
            )
            assert error == 0, call

    for call in calls.split(","):
        deny(call, _KILL_PROCESS if action == "kill" else _ERRNO | getattr(errno, action))
    for family in {*range(_FAMILIES)} - {getattr(socket, name) for name in families.split(",")}:
        deny("socket", _ERRNO | errno.EAFNOSUPPORT, _Comparison(0, _EQUAL, family, 0))
    assert library.seccomp_load(rules) == 0
    os.execvp(command[0], command)


if __name__ == "__main__":
    main(*sys.argv[1:])
