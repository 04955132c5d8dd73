cimport cython
from libc cimport math
from libc.stdint cimport uint64_t

cdef uint64_t[6] _MASKS
cdef uint64_t _STEPS
cdef double _RADIANS, _EARTH_RADIUS_M
cdef bytes _ALPHABET


@cython.final
cdef class GeoCircle:
    cdef readonly double radius_m


@cython.final
cdef class GeoBox:
    cdef readonly double width_m, height_m


@cython.locals(at=int)
cpdef uint64_t _spread(uint64_t number) except? 0
cpdef _step(double angle, double limit)
@cython.locals(bits=uint64_t)
cpdef tuple point_of(score)
@cython.locals(at=int)
cdef uint64_t _gathered(uint64_t bits) except? 0
cdef double _middle(uint64_t step, double limit) except? 0
@cython.locals(first=double, second=double, across=double, along=double, haversine=double)
cpdef double distance_m(tuple origin, tuple other) except? -1
cdef double _radians(double angle) noexcept
cdef uint64_t _interleaved(tuple point, double latitude_max) except? 0
@cython.locals(bits=uint64_t, shift=int)
cpdef bytes text_of(point)
