# HybridClock is public, so it stays an ordinary class: programs subclass, patch, copy and pickle it.

cdef object _LOGIC_BITS, _WALL_MS_MAX, _STAMP_MAX

cdef _wall_ms(clock)
