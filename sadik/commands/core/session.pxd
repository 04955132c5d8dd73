cimport cython


@cython.final
cdef class Session:
    cdef public object tracker, origin
    cdef public object id, address, local_address, created_ms, user, protocol, home, bucket, quorums, reply_mode
    cdef public object name, library_name, library_version, last_command, last_command_ms, unread, unsent
    cdef public object queue, queue_bytes, watched, allowance, is_gone, on_end, cluster
    cdef public dict channels, patterns, shard_channels, failed_settings
    cdef public bint is_monitor, is_monitored, no_evict
    cdef public bint authenticated, close_after_reply, queue_failed, has_ended, is_lost, from_node
