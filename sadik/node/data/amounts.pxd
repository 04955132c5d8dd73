from sadik.kernels.native cimport typed

cpdef units_of(bytes text)
cpdef bytes text_of(units)
cpdef add_up(int kind, bytes payload, total)
cpdef visible_value(view, int kind=*)
