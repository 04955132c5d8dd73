from sadik.kernels.native cimport contexts

cpdef bytes seal_context(entries, digest, key, hint, cleared_at)
cpdef tuple decode_whole(context, digest, key)
cpdef bytes mac(body, digest, key)
cpdef bytes to_text(raw)
cpdef bytes from_text(text)
