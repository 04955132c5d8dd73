# Compiled for `SystemFile.write_at`, so that a replica stores a write without the interpreter.

from sadik.kernels.native cimport mapping
