cimport cython

from sadik.node.records cimport Record


@cython.locals(record=Record, digests=list)
cdef _reads_of(records)
@cython.locals(record=Record)
cdef list _foreign(list records)
