cimport cython


@cython.final
cdef class LengthTable:
    cdef bytes _short, _long
    cdef object _match_masks, _ones, _block_rows
    cdef list _first_rows, _last_block
    cdef bint _is_swapped

    @cython.locals(rows=list)
    cdef list _rows(self, block)
    cdef tuple _leave_row(self, unsigned char byte, above, row, end)
