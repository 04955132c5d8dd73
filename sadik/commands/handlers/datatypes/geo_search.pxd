cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.geo cimport distance_reply, parse_point, parse_unit, point_reply
from sadik.commands.handlers.datatypes.geohash cimport point_of
from sadik.commands.handlers.datatypes.scores cimport parse_score
from sadik.commands.core.replies cimport encode
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex


@cython.final
cdef class GeoSearch:
    cdef CollectionIndex _collection
    cdef object _destination, _centre, _area, _count, _last
    cdef bytes _order
    cdef set _given, _seen
    cdef list _ranges
    cdef double _unit_m
    cdef bint _stores_distances

    @cython.locals(count=Py_ssize_t)
    cdef take_options(self, list arguments, Py_ssize_t at, dict options)
    cdef take(self, bytes word, list operands)
    cdef _take_unit(self, bytes unit, double least, name)
    cdef run(self, Call call)
    cdef bint _is_sorted(self) except -1
    cdef list _next_hits(self, CollectionIndex collection)
    @cython.locals(first=Py_ssize_t, stop=Py_ssize_t, passed=Py_ssize_t, page=list)
    cdef list _next_page(self, CollectionIndex collection)
    cdef _stored(self, tuple hit)
    cdef _hit_reply(self, tuple hit, protocol)


cpdef _order_at(CollectionIndex collection, rank)
cpdef geosearch(Call call)
@cython.locals(collection=CollectionIndex)
cpdef geosearchstore(Call call)
@cython.locals(collection=CollectionIndex, search=GeoSearch)
cpdef georadius(bytes centre, options, Call call)
cpdef _run(Call call, GeoSearch search, at, options)
cpdef bytes _stored_key(first_option, arguments)
cpdef _radius_rows(name, bytes centre, what)
