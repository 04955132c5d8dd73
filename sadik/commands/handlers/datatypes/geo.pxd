cimport cython

from sadik.commands.core.arguments cimport option_word
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.geohash cimport distance_m, point_of, text_of
from sadik.commands.handlers.datatypes.hashes cimport check_kind
from sadik.commands.handlers.datatypes.scores cimport parse_score, score_of
from sadik.commands.handlers.datatypes.sorted_sets cimport put_scores
from sadik.kernels.native cimport typed

@cython.locals(east=double, north=double)
cpdef parse_point(bytes longitude, bytes latitude)
cpdef parse_unit(bytes word)
cpdef point_reply(point, protocol)
cpdef bytes distance_reply(distance)
@cython.locals(at=Py_ssize_t)
cpdef _option_count(list arguments)
@cython.locals(first=Py_ssize_t, at=Py_ssize_t)
cpdef _parse_locations(list arguments)
cpdef _check_locations(list arguments)
cpdef geoadd(Call call)
cpdef list _points(Call call, list members)
cpdef geopos(Call call)
cpdef geohash(Call call)
cpdef geodist(Call call)
