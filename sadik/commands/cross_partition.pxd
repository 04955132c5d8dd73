from sadik.commands.call cimport Call
from sadik.commands.job cimport Job

cpdef needs_isolation(Job job)
cpdef cross_slot_error(Call call, keys, then=*)
