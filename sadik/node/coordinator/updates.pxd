cimport cython

from sadik.node.records cimport Record


@cython.locals(record=Record)
cdef list _chosen(list records, bint is_foreign)
@cython.locals(record=Record)
cdef _reads_of(list records)
