cimport cython

from sadik.commands.core.arguments cimport parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.lua.script_run cimport ScriptRun
from sadik.commands.handlers.lua.script_store cimport ScriptStore


@cython.locals(words=list, scripts=ScriptStore, count=Py_ssize_t, source=bytes)
cpdef evaluate(bint by_name, bint read_only, Call call)
