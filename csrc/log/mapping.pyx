# Read-only memory maps of files, queries and prefetches of their pages in the page cache, and writes to these
# files. They are documented in sadik/kernels/reference/mapping.py.

from cpython.buffer cimport PyBuffer_FillInfo
from cpython.exc cimport PyErr_CheckSignals, PyErr_SetFromErrno
from libc.errno cimport EINTR, errno
from libc.stdint cimport uint64_t
from libc.stdlib cimport calloc, free
from posix.unistd cimport pwrite

from buffers cimport PyBuffer_Release, acquire

from mmap import PAGESIZE


cdef extern from "<sys/mman.h>" nogil:
    void* mmap(void* address, size_t length, int protection, int flags, int fd, long offset)
    int munmap(void* address, size_t length)
    int madvise(void* address, size_t length, int advice)
    int mincore(void* address, size_t length, void* resident)
    const int PROT_READ, MAP_SHARED, MADV_RANDOM, MADV_WILLNEED
    void* MAP_FAILED

cdef extern from "guard.h" nogil:
    int guard_install()
    int guard_run(void (*work)(void*) noexcept nogil, void* argument)

cdef extern from *:
    """
    #define touch(address) ((void)*(const volatile char*)(address))
    """
    void touch(size_t address) nogil

cdef enum:
    BLOCK = 4096
    BLOCKS = 64
    READ_AHEAD = 131072

cdef size_t PAGE = PAGESIZE


cdef class Mapping:
    cdef void* address
    cdef Py_ssize_t length

    def __getbuffer__(self, Py_buffer* view, int flags):
        PyBuffer_FillInfo(view, self, self.address, self.length, 1, flags)

    def __len__(self):
        return self.length

    def __dealloc__(self):
        if self.address != NULL:
            # The last map of a removed file frees its pages and blocks, which takes a while.
            with nogil:
                munmap(self.address, self.length)


def map_file(int fd, Py_ssize_t length):
    if length < 1:
        raise ValueError(f"cannot map {length} bytes: the length must be positive")
    cdef Mapping mapping = Mapping.__new__(Mapping)
    cdef void* address
    with nogil:
        address = mmap(NULL, length, PROT_READ, MAP_SHARED, fd, 0)
    if address == MAP_FAILED:
        PyErr_SetFromErrno(OSError)
    mapping.address = address
    mapping.length = length
    # Reads fetch single records, so read-ahead would load 32 pages from disk for each one. This is only
    # advice, so a failure is ignored.
    madvise(address, length, MADV_RANDOM)
    return mapping


def cached_blocks(view):
    cdef Py_buffer span
    cdef unsigned char resident[BLOCKS + 1]
    cdef uint64_t block, bits = 0
    acquire(view, &span, 0, "view")
    cdef size_t length = min(span.len, BLOCKS * BLOCK), lead = <size_t>span.buf % PAGE
    cdef bint is_unknown = mincore(<char*>span.buf - lead, lead + length, resident) != 0
    PyBuffer_Release(&span)
    for block in range((length + BLOCK - 1) // BLOCK):
        if is_unknown or resident[(lead + block * BLOCK) // PAGE] & 1:
            bits |= <uint64_t>1 << block
    return bits


def load(views, bint waits):
    cdef list held = list(views)
    cdef Py_ssize_t i, count = 0
    cdef Py_buffer* spans = <Py_buffer*>calloc(len(held) + 1, sizeof(Py_buffer))
    if spans == NULL:
        raise MemoryError()
    try:
        if guard_install() != 0:
            raise OSError("cannot install a handler for SIGBUS")
        for view in held:
            acquire(view, &spans[count], 0, "view")
            count += 1
        with nogil:
            for i in range(count):
                request(&spans[i])
            for i in range(count if waits else 0):
                guard_run(touch_pages, &spans[i])
    finally:
        for i in range(count):
            PyBuffer_Release(&spans[i])
        free(spans)


cdef void request(const Py_buffer* span) noexcept nogil:
    """Start reading a span from disk, in pieces, because the OS limits a request to its read-ahead size."""
    cdef size_t at = <size_t>span.buf // PAGE * PAGE, stop = <size_t>span.buf + span.len
    while at < stop:
        madvise(<void*>at, min(stop - at, <size_t>READ_AHEAD), MADV_WILLNEED)
        at += READ_AHEAD


cdef void touch_pages(void* argument) noexcept nogil:
    cdef Py_buffer* span = <Py_buffer*>argument
    cdef size_t at = <size_t>span.buf
    while at < <size_t>span.buf + span.len:
        touch(at)
        at += PAGE - at % PAGE


cpdef Py_ssize_t write_at(int fd, data, int64_t offset) except -1:
    cdef Py_buffer view
    cdef Py_ssize_t written
    acquire(data, &view, 0, "data")
    try:
        while True:
            with nogil:
                written = pwrite(fd, view.buf, view.len, offset)
            if written >= 0:
                return written
            if errno != EINTR:
                PyErr_SetFromErrno(OSError)
            PyErr_CheckSignals()
    finally:
        PyBuffer_Release(&view)
