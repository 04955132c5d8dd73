cimport cython

from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.datatypes.geo cimport distance_reply, parse_point, parse_unit, point_reply
from sadik.commands.datatypes.geohash cimport point_of
from sadik.commands.datatypes.scores cimport parse_score
from sadik.commands.replies cimport encode
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex

cpdef _order_at(CollectionIndex collection, rank)
cpdef geosearch(Call call)
@cython.locals(collection=CollectionIndex)
cpdef geosearchstore(Call call)
@cython.locals(collection=CollectionIndex)
cpdef georadius(bytes centre, options, Call call)
cpdef _run(Call call, search, at, options)
cpdef bytes _stored_key(first_option, arguments)
cpdef _radius_rows(name, bytes centre, what)
