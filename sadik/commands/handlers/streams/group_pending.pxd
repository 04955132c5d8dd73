cimport cython

from sadik.commands.core.arguments cimport parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.streams.consumer_group cimport ConsumerGroup, find_group, groups_in, require_group
from sadik.commands.handlers.streams.entry_ids cimport id_text, parse_bound, parse_id
from sadik.commands.handlers.streams.entry_reads cimport entry_reply
from sadik.commands.handlers.streams.entry_writes cimport delete_ids
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.features.collections cimport stream_records as records
from sadik.features.collections.stream_records cimport id_in, ranks_of_ids

cpdef acknowledge(Call call)
@cython.locals(group=ConsumerGroup)
cpdef _acknowledge_part(list numbers, first, Call call)
cpdef _idle_ms(Call call, delivery)
@cython.locals(collection=CollectionIndex)
cpdef _summary(ConsumerGroup group)
cpdef _parse_claim(Call call)
@cython.locals(group=ConsumerGroup)
cpdef _claim_part(list numbers, first, terms, Call call)
cpdef _parse_auto_claim(Call call)
@cython.locals(group=ConsumerGroup, collection=CollectionIndex)
cpdef auto_claim(Call call)
cpdef _parse_delete(list words)
@cython.locals(collection=CollectionIndex)
cpdef delete(acknowledges, Call call)
