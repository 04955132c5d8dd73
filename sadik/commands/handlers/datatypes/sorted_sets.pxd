cimport cython

from sadik.commands.core.arguments cimport default_expiry_ms, option_word
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.hashes cimport check_kind
from sadik.commands.handlers.datatypes.scores cimport parse_score, score_of
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record


@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _first_score(list arguments) except -1
cpdef _option_count(list arguments)
@cython.locals(first=Py_ssize_t)
cpdef zadd_options(list arguments)
@cython.locals(
    arguments=list, key_record=Record, words=frozenset, scores=list, first=Py_ssize_t, at=Py_ssize_t
)
cpdef zadd(Call call)
@cython.locals(member=Record, at=Py_ssize_t, added=Py_ssize_t, changed=Py_ssize_t)
cpdef put_scores(Call call, frozenset words, list scores)
cpdef _zadd_increment(Call call, words, amount)
cpdef zincrby(Call call)
cpdef zrem(Call call)
cpdef _scores(Call call)
cpdef zscore(Call call)
cpdef zmscore(Call call)
