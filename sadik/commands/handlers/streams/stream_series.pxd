cimport cython

from sadik.commands.core.call cimport Call
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport resp, typed
from sadik.node.data.records cimport Record


@cython.locals(key_record=Record, prefix=bytes, own=bytes, value=bytes)
cpdef bytes link(Call call, kernel.CollectionIndex collection, bytes name, bytes last_name)
