# The native expiry queue: a binary min-heap of 24 bytes per key. It is
# documented in sadik/kernels/reference/deadlines.py.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint8_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcpy

from buffers cimport PyBuffer_Release, acquire

cdef enum:
    CAPACITY_MIN = 1024

cdef struct Item:
    int64_t due
    uint8_t digest[16]


cdef class Deadlines:
    cdef Item* items
    cdef Py_ssize_t count, capacity

    def __dealloc__(self):
        free(self.items)

    def __len__(self):
        return self.count

    @property
    def first(self):
        return self.items[0].due if self.count else -1

    @property
    def bytes_used(self):
        return self.capacity * <Py_ssize_t>sizeof(Item)

    cdef int resize(self, Py_ssize_t capacity) except -1:
        cdef Item* moved = <Item*>realloc(self.items, capacity * sizeof(Item))
        if moved == NULL:
            raise MemoryError
        self.items = moved
        self.capacity = capacity
        return 0

    def add(self, Py_ssize_t count, digests, due):
        cdef Py_buffer digest_view, due_view
        cdef const int64_t* times
        cdef Py_ssize_t i
        cdef Item item
        acquire(digests, &digest_view, 16 * count, "digests")
        try:
            acquire(due, &due_view, 8 * count, "due")
            try:
                times = <const int64_t*>due_view.buf
                for i in range(count):
                    if times[i] < 0:
                        continue
                    if self.count == self.capacity:
                        # The heap grows by a quarter, because doubling would waste much memory with ten million keys.
                        self.resize(max(<Py_ssize_t>CAPACITY_MIN, self.capacity + self.capacity // 4))
                    item.due = times[i]
                    memcpy(item.digest, <const uint8_t*>digest_view.buf + 16 * i, 16)
                    self.rise(item)
            finally:
                PyBuffer_Release(&due_view)
        finally:
            PyBuffer_Release(&digest_view)

    cdef inline void rise(self, Item item) noexcept nogil:
        """Append an item to the heap, and sift it up."""
        cdef Py_ssize_t at = self.count, parent
        self.count += 1
        while at:
            parent = (at - 1) >> 1
            if self.items[parent].due <= item.due:
                break
            self.items[at] = self.items[parent]
            at = parent
        self.items[at] = item

    cdef inline void drop_first(self) noexcept nogil:
        """Replace the first item with the last one, and sift that down."""
        cdef Py_ssize_t at = 0, child = 1
        cdef Item item
        self.count -= 1
        item = self.items[self.count]
        while child < self.count:
            if child + 1 < self.count and self.items[child + 1].due < self.items[child].due:
                child += 1
            if self.items[child].due >= item.due:
                break
            self.items[at] = self.items[child]
            at = child
            child = 2 * at + 1
        self.items[at] = item

    def take(self, int64_t until_ms, Py_ssize_t count):
        cdef Py_ssize_t taken = 0
        cdef bytes expired
        if count < 1:
            raise ValueError(f"count must be at least 1, not {count}")
        count = min(count, self.count)
        expired = PyBytes_FromStringAndSize(NULL, 16 * count)
        while taken < count and self.items[0].due <= until_ms:
            memcpy(PyBytes_AS_STRING(expired) + 16 * taken, self.items[0].digest, 16)
            taken += 1
            self.drop_first()
        if self.count < self.capacity // 2 and self.capacity > CAPACITY_MIN:
            self.resize(max(<Py_ssize_t>CAPACITY_MIN, self.capacity - self.capacity // 4))
        return expired if taken == count else expired[:16 * taken]
