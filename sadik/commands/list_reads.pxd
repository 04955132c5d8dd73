from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.sorted_set_ranges cimport ByRank
from sadik.commands.values cimport Encoded
from sadik.kernels.native cimport typed


cpdef length(Call call)
cpdef elements(Call call)
cpdef element(Call call)
cpdef indexes(Call call)
