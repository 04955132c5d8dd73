# LogEngine is public, so it stays an ordinary class: programs subclass and patch it.

from sadik.storage.appending cimport Appender

cdef object _new_tuple
cdef unsigned char _ERROR

cdef Appender _appender_of(engine)
cdef bint _has_error(bytearray status) except -1
