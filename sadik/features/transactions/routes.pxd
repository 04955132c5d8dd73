cimport cython

from sadik.kernels.native cimport digest
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.coordinator.batches cimport BatchCoordinator


cdef int _ANY_NODE, _REPLICA, _LIST_READER, _COORDINATOR, _ONE_NODE, _THIS_NODE, _NEED_BITS


@cython.final
cdef class BucketRoutes:
    cdef object properties, routes, name, r
    cdef bint is_alone, any_site_serves
    cdef int shift, coordinated_need
    cdef dict nodes
    cdef list waits, is_elsewhere, is_relayed
    cdef Bucket bucket


@cython.final
cdef class RouteCache:
    cdef BatchCoordinator _batches
    cdef object _routing
    cdef dict _by_bucket
    cdef BucketRoutes _last

    @cython.locals(
        cached=BucketRoutes, partition=int, needs_coordinator=bint, is_elsewhere=bint, takes_any_replica=bint
    )
    cpdef route(self, bucket, key, int need, options, bint is_forwarded)
    cdef _report_bypassing_write(self, BucketRoutes cached)
    @cython.locals(cached=BucketRoutes)
    cpdef coordinator(self, bucket, key)
    @cython.locals(number=object)
    cdef _node_of(self, BucketRoutes cached, key, int partition, int need)
    @cython.locals(cached=BucketRoutes)
    cdef BucketRoutes _routes_of(self, Bucket bucket)


@cython.locals(key_digest=bytes, bucket=Bucket)
cdef int _partition_of(BucketRoutes cached, key) except -1
