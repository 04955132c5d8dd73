# The functions that compiled modules call directly. Their contract is ../reference/contexts.py.

from libc.stdint cimport uint8_t, uint64_t


cpdef bytes encode(entries, bytes digest, bytes key, hint, uint64_t cleared_at)
cpdef tuple decode(bytes text, bytes digest, bytes key)
cpdef tuple peek(bytes text)
cpdef tuple decode_put(bytes payload)
cpdef bytes encode_siblings(list siblings, bytes context, uint8_t kind)
