cimport cython

from sadik.kernels.native cimport contexts, versions


cdef object inf


@cython.final
cdef class SeenValue:
    cdef readonly object written_ms, expires_ms
    cdef readonly dict entries


@cython.final
cdef class Seen:
    cdef readonly dict entries
    cdef readonly object cleared_at
    cdef readonly tuple values
    cdef readonly bint has_ttl


@cython.final
cdef class Contexts:
    cdef object _keys_max, _known

    cpdef context(self, key)
    cpdef Seen seen(self, key)
    @cython.locals(known=Seen, new=Seen)
    cpdef on_read(self, key, reply, Seen before)
    @cython.locals(known=Seen, value=SeenValue)
    cpdef on_write(self, key, Seen written, context)
    cpdef replace(self, key, seen, context)
    cdef _keep(self, key, context, seen)


cpdef covers(context, Seen seen)
cpdef stale_until_ms(reply, Seen seen, default_ttl_ms)
cdef _last_missing_ms(Seen observed, Seen seen)
cdef dict _missing(Seen observed, Seen seen)
cdef bint _lacks_flush(Seen observed, Seen seen) except -1
cdef Seen _merged(Seen before, Seen new)
cpdef Seen seen_in(reply)
@cython.locals(value=SeenValue, has_ttl=bint)
cdef Seen _with_values(Seen seen, list values)
cdef bint _is_ephemeral(actor) except -1
cpdef Seen seen_by(context)
cdef Seen _parse(context)
