cimport cython

from sadik.kernels.native cimport contexts


@cython.final
cdef class Contexts:
    cdef object _keys_max, _known

    cpdef context(self, key)
    cpdef seen(self, key)
    cpdef on_read(self, key, reply, before)
    cpdef on_write(self, key, written, context)
    cpdef replace(self, key, seen, context)
    cdef _keep(self, key, context, seen)


cpdef covers(context, seen)
cpdef stale_until_ms(reply, seen, default_ttl_ms)
cdef _last_missing_ms(observed, seen)
cdef dict _missing(observed, seen)
cdef bint _lacks_flush(observed, seen) except -1
cdef _merged(before, new)
cpdef seen_in(reply)
cdef _with_values(seen, list values)
cdef bint _is_ephemeral(actor) except -1
cpdef seen_by(context)
cdef _parse(context)
