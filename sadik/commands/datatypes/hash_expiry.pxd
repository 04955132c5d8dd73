cimport cython

from sadik.commands.arguments cimport check_value_bytes, default_expiry_ms
from sadik.commands.call cimport Call
from sadik.commands.datatypes.field_arguments cimport parse_fields, parse_hexpire
from sadik.commands.datatypes.hashes cimport check_kind
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record
from sadik.node.data.transaction cimport Transaction

cpdef put_field(Call call, Record field, bytes value, when)
cpdef _allow_expiry(Call call, Record field)
cpdef _change_expiry(Call call, Record field, when)
cpdef _check_names(Call call, places)
@cython.locals(transaction=Transaction, field=Record)
cpdef _fields(Call call, places, size=*)
cpdef _for_each(Call call, places, each)
@cython.locals(field=Record)
cpdef _for_part(places, each, size, Call call)
cpdef hexpire(bytes unit, Call call)
cpdef _expire(bytes condition, when, Call call, Record field)
cpdef _without_options(each, Call call)
cpdef _remaining(unit_ms, is_relative, Call call, Record field)
cpdef _persist(Call call, Record field)
cpdef hgetex(Call call)
cpdef _get(when, Call call, Record field)
cpdef hsetex(Call call)
