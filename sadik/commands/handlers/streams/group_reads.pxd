cimport cython

from sadik.commands.core.call cimport Call
from sadik.commands.handlers.streams.consumer_group cimport ConsumerGroup, require_group
from sadik.commands.handlers.streams.entry_ids cimport parse_id
from sadik.commands.handlers.streams.entry_reads cimport by_key, check_may_block, entry_reply, parse_read
from sadik.commands.handlers.streams.group_cursor cimport EntryPortion, take_undelivered
from sadik.commands.core.values cimport size_of
from sadik.kernels.native cimport typed
from sadik.features.collections.stream_records cimport count_of, id_in

cpdef _parse_after(bytes text)
cpdef read(Call call)
@cython.locals(group=ConsumerGroup, portion=EntryPortion)
cpdef _read_part(wanted, list sources, bytes_left, Call call)
cpdef _deliver(ConsumerGroup group, wanted, EntryPortion portion)
cpdef _join(replies)
