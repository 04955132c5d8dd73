from sadik.commands.arguments cimport default_expiry_ms, option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.hashes cimport check_kind
from sadik.commands.values cimport Encoded
from sadik.kernels.native cimport members as kernel
from sadik.kernels.native cimport typed


cpdef sadd(Call call)
cpdef srem(Call call)
cpdef sismember(Call call)
cpdef smismember(Call call)
cpdef smembers(Call call)
cpdef scard(Call call)
cpdef sscan(Call call)
cpdef srandmember(Call call)
cpdef spop(Call call)
cpdef smove(Call call)
