# LogEngine is public, so it stays an ordinary class: programs subclass and patch it.

cdef object _new_tuple
