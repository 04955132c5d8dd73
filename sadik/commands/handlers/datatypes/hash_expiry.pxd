cimport cython

from sadik.commands.core.arguments cimport check_value_bytes, default_expiry_ms
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.field_arguments cimport FieldPositions, parse_fields, parse_hexpire, parse_options
from sadik.commands.handlers.datatypes.hashes cimport check_kind
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record
from sadik.features.transactions.transaction cimport Transaction

cdef Py_ssize_t _PART_FIELDS

cpdef put_field(Call call, Record field, bytes value, when)
cpdef _allow_expiry(Record field)
cpdef _change_expiry(Call call, Record field, when)
@cython.locals(number=Py_ssize_t)
cdef _check_names(Call call, FieldPositions positions)
@cython.locals(transaction=Transaction, field=Record, number=Py_ssize_t)
cdef tuple _fields(Call call, FieldPositions positions, Py_ssize_t size=*)
cpdef _for_each(Call call, positions, each)
@cython.locals(field=Record, fields=list)
cpdef _for_part(FieldPositions positions, each, size, Call call)
cpdef hexpire(bytes unit, Call call)
cpdef _expire(bytes condition, when, Call call, Record field)
cpdef _without_options(each, Call call)
cpdef _remaining(unit_ms, is_relative, Call call, Record field)
cpdef _persist(Call call, Record field)
cpdef hgetex(Call call)
cpdef _get(when, Call call, Record field)
@cython.locals(positions=FieldPositions, number=Py_ssize_t)
cpdef hsetex(Call call)
@cython.locals(field=Record, number=Py_ssize_t)
cpdef _set_if(FieldPositions positions, FieldPositions unchecked, must_exist, when, Call call)
