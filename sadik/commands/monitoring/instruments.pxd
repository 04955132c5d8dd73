cimport cython

from sadik.commands.monitoring.statistics cimport SlowLog
from sadik.metrics.children cimport CounterChild, HistogramChild
from sadik.node.buckets.bucket cimport Bucket


@cython.final
cdef class RespInstruments:
    cdef readonly CounterChild ok_replies, error_replies, hits, misses, bytes_in, bytes_out
    cdef readonly CounterChild accepted, refused, cut_off, protocol_errors
    cdef readonly HistogramChild latency, batch_operations
    cdef readonly SlowLog slow_log
    cdef readonly object command_stats, client_errors, operations_s, input_s, output_s, expired_at_reset
    cdef object _commands, _errors, _invented, _rated, _at_reset

    cpdef count_lookups(self, Bucket bucket, Py_ssize_t hits, Py_ssize_t misses)
