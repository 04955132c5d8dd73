cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection
from sadik.commands.handlers.streams.consumer_group cimport ConsumerGroup, find_group, groups_in
from sadik.commands.handlers.streams.entry_ids cimport id_text, last_id_of, parse_id
from sadik.commands.handlers.streams.group_cursor cimport StreamCounts
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.features.collections cimport stream_records as records
from sadik.features.collections.stream_records cimport GroupProgress, count_of, ranks_of_ids

cdef CollectionIndex _stream(Call call, refusal)
cdef tuple _parse_options(Call call, bint creates)
@cython.locals(stream=OrderedCollection)
cpdef create(Call call)
cpdef set_last_id(Call call)
cdef dict _position(ConsumerGroup group, StreamCounts counts)
@cython.locals(group=ConsumerGroup)
cpdef describe_groups(Call call)
