cimport cython
from libc.stdint cimport uint64_t

cdef uint64_t[6] _MASKS
cdef uint64_t _STEPS

@cython.locals(at=int)
cpdef uint64_t _spread(uint64_t number) except? 0
cpdef _step(double angle, double limit)
@cython.locals(bits=uint64_t)
cpdef tuple point_of(score)
@cython.locals(at=int)
cdef uint64_t _gathered(uint64_t bits) except? 0
cdef double _middle(uint64_t step, double limit) except? 0
@cython.locals(first=double, second=double, across=double, along=double, haversine=double)
cpdef distance_m(tuple one, tuple other)
