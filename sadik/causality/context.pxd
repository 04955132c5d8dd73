cpdef bytes mac(body, digest, key)
cpdef bytes to_text(raw)
cpdef bytes from_text(text)
cpdef form_of(body)
