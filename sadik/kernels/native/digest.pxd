# The functions that compiled modules call directly. Their contract is ../reference/digest.py.

cpdef bytes address_name(bucket, key)
cpdef bytes name_digest(name, bytes buckets=*, hasher=*)
cpdef bytes name_under(bytes key_name, unsigned char kind, bytes element)
cpdef bytes element_digest(bytes name, bytes key_digest, hasher=*)
cpdef bytes key_digests(list names, bytes buckets=*, hasher=*)
cpdef name_digests(Py_ssize_t count, data, starts, lengths, out, hasher=*)
