from sadik.commands.arguments cimport option_word, parse_integer

cpdef parse_fields(list words)
cpdef parse_hexpire(list words, bytes unit, now_ms)
cpdef _places(list words, at, step, refusal)
cpdef _time(list words, at, bytes unit, now_ms)
cpdef _unknown_argument(bytes word)
