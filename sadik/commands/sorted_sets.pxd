from sadik.commands.arguments cimport default_expiry_ms, option_word
from sadik.commands.call cimport Call
from sadik.commands.hashes cimport check_kind
from sadik.commands.scores cimport parse_score, score_of
from sadik.kernels.native cimport typed


cpdef zadd(Call call)
cpdef _zadd_increment(Call call, words, amount)
cpdef zincrby(Call call)
cpdef zrem(Call call)
cpdef _scores(Call call)
cpdef zscore(Call call)
cpdef zmscore(Call call)
