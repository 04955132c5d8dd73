from sadik.commands.call cimport Call
from sadik.commands.datatypes.geohash cimport distance_m, point_of
from sadik.commands.datatypes.hashes cimport check_kind
from sadik.commands.datatypes.scores cimport parse_score
from sadik.commands.datatypes.sorted_sets cimport put_scores
from sadik.kernels.native cimport typed

cpdef parse_point(bytes longitude, bytes latitude)
cpdef parse_unit(bytes word)
cpdef point_reply(point, protocol)
cpdef bytes distance_reply(distance)
cpdef _option_count(list arguments)
cpdef _parse_places(list arguments)
cpdef _check_places(list arguments)
cpdef geoadd(Call call)
cpdef list _points(Call call, list members)
cpdef geopos(Call call)
cpdef geohash(Call call)
cpdef geodist(Call call)
