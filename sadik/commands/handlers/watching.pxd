from sadik.commands.core.call cimport Call
from sadik.commands.core.job cimport Job, Pipeline
from sadik.node.data.records cimport Record

cdef _mark_of(Call call, Record record)
cpdef mark(Call call)
cpdef prepare(server, Pipeline pipeline, Job job)
cpdef _keep_mark(watched, bucket, Job job, reply)
cpdef unwatch(Call call)
