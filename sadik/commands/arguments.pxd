from sadik.commands.call cimport Call


cpdef parse_integer(bytes argument, refusal=*)
cpdef bint is_integer(bytes argument) except -1
cpdef bytes option_word(bytes argument)
cpdef check_value_bytes(server, length)
cpdef default_expiry_ms(Call call)
