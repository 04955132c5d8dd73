from sadik.commands.core.job cimport Job
from sadik.commands.core.session cimport Session
from sadik.kernels.native cimport typed

cpdef try_first(waiting, Session session, Job job)
cpdef _wait_if_null(Job job, reply)
cpdef _after_list_pop(Session session, Job job, reply)
