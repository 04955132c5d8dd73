"""The memory limit exempts the writes that free memory."""

from sadik.features.collections.stream_records import LAST_ID, MAX_DELETED
from sadik.kernels import typed
from sadik.node.data.memory import DELETED_IDS


def test_a_full_node_knows_the_records_that_removing_a_stream_entry_writes():
    assert tuple(bytes((typed.STREAM,)) + name for name in (LAST_ID, MAX_DELETED)) == DELETED_IDS
