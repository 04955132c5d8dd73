# The element struct of collections, and the ranking that orders elements by score and then by name. These
# functions are inline, for collection_index.pyx.
#
# The ranking (`Order`) is a list of sorted blocks of at most BLOCK_MAX elements. An element's rank is its
# index plus the sizes of the blocks before it, which are kept in one array: 100,000 elements have about 800
# blocks, summed in 0.1 us. An insertion or removal moves the items of at most one block.

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcmp, memmove

from resp_text cimport to_int64

cdef enum:
    BLOCK_MIN = 16
    BLOCK_MAX = 256
    BLOCK_SPARSE = 64       # a smaller block joins its neighbour, if the two fill at most two thirds of a block
    NAME_KEPT = 24          # the bytes of a name that stay in memory while the rest is on disk
    # The flags of an element.
    NAME_ON_DISK = 1
    VALUE_ON_DISK = 2
    ON_DISK = 3
    SPARE = 4               # its long name or value is in memory, and on disk as well

cdef struct Element:
    uint64_t low            # second half of the digest as a big-endian number
    uint64_t print          # fingerprint
    uint64_t newest         # a clear at or above this timestamp hides the element
    uint64_t oldest         # a clear below this timestamp changes nothing
    double score            # in a hash: the expiry, or 0 for none
    Element* next           # the next element in the bucket's chain, with a greater `low`
    uint32_t slot           # index in the array of all elements
    uint32_t name_length
    uint32_t value_length   # the name follows the struct, and then the value
    uint16_t checksum       # of a value on disk, so that a search by value reads few of them
    uint8_t flags

cdef struct Item:
    double score            # copied here, so that a search reads elements only on equal scores
    Element* element

cdef struct Order:
    Item** blocks
    Py_ssize_t block_capacity   # BLOCK_MAX, or less while there is one block: most collections are small
    double* tops            # the last score of each block
    int32_t* counts
    Py_ssize_t count, capacity  # of blocks
    # Compares an element with a sought name by reading the disk. `lower_bound` explains the arguments.
    int (*compare_on_disk)(
        void* owner, const Element* element, const char* name, Py_ssize_t length, const Element* sought
    ) noexcept nogil
    void* owner


cdef inline const char* name_of(const Element* element) noexcept nogil:
    return <const char*>(element + 1)


cdef inline const char* value_of(const Element* element) noexcept nogil:
    return <const char*>(element + 1) + element.name_length


cdef inline int compare_names(
    const char* left, Py_ssize_t left_length, const char* right, Py_ssize_t right_length
) noexcept nogil:
    cdef int order = memcmp(left, right, min(left_length, right_length))
    return order if order else (left_length > right_length) - (left_length < right_length)


cdef inline bint is_before(const Element* left, const Element* right, bint numeric) noexcept nogil:
    """Compare two names in memory. With `numeric`, integers come first and ascend."""
    cdef int64_t left_number = 0, right_number = 0
    cdef bint is_left = numeric and to_int64(<const uint8_t*>name_of(left), left.name_length, &left_number)
    cdef bint is_right = numeric and to_int64(<const uint8_t*>name_of(right), right.name_length, &right_number)
    if is_left or is_right:
        return is_left and (not is_right or left_number < right_number)
    return compare_names(name_of(left), left.name_length, name_of(right), right.name_length) < 0


cdef inline void sort_names(Element** elements, Py_ssize_t count, bint numeric) noexcept nogil:
    """A binary insertion sort, because a few hundred elements are mostly in order already."""
    cdef Py_ssize_t i, low, high, middle
    cdef Element* moved
    for i in range(1, count):
        moved, low, high, middle = elements[i], 0, i, i - 1
        while low < high:
            if is_before(moved, elements[middle], numeric):
                high = middle
            else:
                low = middle + 1
            # A removal moves the greatest element into the middle. Each later element must pass only that
            # one, so try its neighbour before bisecting.
            middle = i - 2 if middle == i - 1 else (low + high) >> 1
        memmove(elements + low + 1, elements + low, (i - low) * sizeof(Element*))
        elements[low] = moved


cdef inline Py_ssize_t name_bytes(const Element* element) noexcept nogil:
    """The bytes of an element's name that are in memory."""
    return NAME_KEPT if element.flags & NAME_ON_DISK else element.name_length


cdef inline Py_ssize_t element_bytes(const Element* element) noexcept nogil:
    return <Py_ssize_t>sizeof(Element) + name_bytes(element) + (
        0 if element.flags & ON_DISK else element.value_length
    )


cdef inline int compare_with(
    const Order* order, const Element* element, const char* name, Py_ssize_t length, const Element* sought
) noexcept nogil:
    cdef int result
    if not element.flags & NAME_ON_DISK and sought == NULL:
        return compare_names(name_of(element), element.name_length, name, length)
    result = memcmp(name_of(element), name, min(name_bytes(element), length))
    return (
        result if result or element == sought else order.compare_on_disk(
            order.owner, element, name, length, sought
        )
    )


cdef inline void lower_bound(
    const Order* order, double score, const char* name, Py_ssize_t length, const Element* sought, Py_ssize_t* block,
    Py_ssize_t* index
) noexcept nogil:
    """Find the first element that is not before (score, name), or else the end of the last block.

    If `sought` is not NULL, `name` is only the beginning of that element's name.
    """
    cdef Py_ssize_t low = 0, high = order.count, middle
    cdef const Item* items
    # Find the first block whose last element is not before (score, name).
    while low < high:
        middle = (low + high) >> 1
        if order.tops[middle] < score or (order.tops[middle] == score and compare_with(
            order, order.blocks[middle][order.counts[middle] - 1].element, name, length, sought
        ) < 0):
            low = middle + 1
        else:
            high = middle
    if low == order.count:
        block[0] = max(<Py_ssize_t>0, order.count - 1)
        index[0] = order.counts[order.count - 1] if order.count else 0
        return
    block[0] = low
    items = order.blocks[low]
    high = order.counts[low]
    low = 0
    while low < high:
        middle = (low + high) >> 1
        if items[middle].score < score or (
            items[middle].score == score and compare_with(order, items[middle].element, name, length, sought) < 0
        ):
            low = middle + 1
        else:
            high = middle
    index[0] = low


cdef inline void lower_bound_of(
    const Order* order, const Element* element, Py_ssize_t* block, Py_ssize_t* index
) noexcept nogil:
    lower_bound(
        order, element.score, name_of(element), name_bytes(element),
        element if element.flags & NAME_ON_DISK else NULL, block, index
    )


cdef inline Py_ssize_t find_in_order(
    const Order* order, const Element* element, Py_ssize_t* block, Py_ssize_t* index
) noexcept nogil:
    """Locate an element that is in the order, even if some names can no longer be read from disk.

    If the binary search misses it, a linear walk follows. Returns the number of steps of that walk.
    """
    cdef Py_ssize_t steps = 0
    lower_bound_of(order, element, block, index)
    if index[0] < order.counts[block[0]] and order.blocks[block[0]][index[0]].element == element:
        return 0
    block[0], index[0] = scores_below(order.tops, 1, order.count, element.score, False), 0
    while order.blocks[block[0]][index[0]].element != element:
        steps += 1
        index[0] += 1
        if index[0] == order.counts[block[0]]:
            block[0], index[0] = block[0] + 1, 0
    return steps


cdef inline Py_ssize_t rank_at(const Order* order, Py_ssize_t block, Py_ssize_t index) noexcept nogil:
    cdef Py_ssize_t i
    cdef int32_t total = 0
    for i in range(block):
        total += order.counts[i]
    return total + index


cdef inline Py_ssize_t scores_below(
    const double* scores, Py_ssize_t step, Py_ssize_t count, double score, bint behind
) noexcept nogil:
    """Count the sorted scores below `score`, or with `behind` up to it. They lie `step` doubles apart."""
    cdef Py_ssize_t low = 0, high = count, middle
    while low < high:
        middle = (low + high) >> 1
        if scores[step * middle] < score or (behind and scores[step * middle] == score):
            low = middle + 1
        else:
            high = middle
    return low


cdef inline Py_ssize_t rank_of_score(const Order* order, double score, bint behind) noexcept nogil:
    """Count the elements whose score is below `score`, or with `behind` up to and including it."""
    cdef Py_ssize_t block = scores_below(order.tops, 1, order.count, score, behind)
    if block == order.count:
        return rank_at(order, block, 0)
    return rank_at(
        order, block,
        scores_below(&order.blocks[block].score, sizeof(Item) // sizeof(double), order.counts[block], score, behind)
    )


cdef inline void copy_ranks(const Order* order, Py_ssize_t first, Py_ssize_t count, Element** out) noexcept nogil:
    """Copy the elements of `count` ranks from `first` on to `out`. All these ranks must exist."""
    cdef Py_ssize_t block = 0, taken, i
    while first >= order.counts[block]:
        first -= order.counts[block]
        block += 1
    while count:
        taken = min(<Py_ssize_t>order.counts[block] - first, count)
        for i in range(taken):
            out[i] = order.blocks[block][first + i].element
        out += taken
        count -= taken
        block += 1
        first = 0


cdef inline int grow(Order* order) except -1:
    cdef Py_ssize_t capacity = 2 * order.capacity + 4
    cdef Item** blocks = <Item**>realloc(order.blocks, capacity * sizeof(Item*))
    if blocks != NULL:
        order.blocks = blocks
    cdef double* tops = <double*>realloc(order.tops, capacity * sizeof(double))
    if tops != NULL:
        order.tops = tops
    cdef int32_t* counts = <int32_t*>realloc(order.counts, capacity * sizeof(int32_t))
    if counts != NULL:
        order.counts = counts
    if blocks == NULL or tops == NULL or counts == NULL:
        raise MemoryError
    order.capacity = capacity
    return 0


cdef inline int insert_block(Order* order, Py_ssize_t at) except -1:
    cdef Item* block
    if order.count == order.capacity:
        grow(order)
    if order.count == 0:
        order.block_capacity = BLOCK_MIN
    block = <Item*>malloc(order.block_capacity * sizeof(Item))
    if block == NULL:
        raise MemoryError
    memmove(order.blocks + at + 1, order.blocks + at, (order.count - at) * sizeof(Item*))
    memmove(order.tops + at + 1, order.tops + at, (order.count - at) * sizeof(double))
    memmove(order.counts + at + 1, order.counts + at, (order.count - at) * sizeof(int32_t))
    order.blocks[at] = block
    order.counts[at] = 0
    order.count += 1
    return 0


cdef inline void remove_block(Order* order, Py_ssize_t at) noexcept nogil:
    free(order.blocks[at])
    order.count -= 1
    memmove(order.blocks + at, order.blocks + at + 1, (order.count - at) * sizeof(Item*))
    memmove(order.tops + at, order.tops + at + 1, (order.count - at) * sizeof(double))
    memmove(order.counts + at, order.counts + at + 1, (order.count - at) * sizeof(int32_t))


cdef inline void move_items(
    Item* target, Py_ssize_t to, const Item* source, Py_ssize_t first, Py_ssize_t count
) noexcept nogil:
    memmove(target + to, source + first, count * sizeof(Item))


cdef inline void set_top(Order* order, Py_ssize_t at) noexcept nogil:
    order.tops[at] = order.blocks[at][order.counts[at] - 1].score


cdef inline int insert_ordered(Order* order, Element* element) except -1:
    cdef Py_ssize_t block, index, half
    cdef Item* items
    lower_bound_of(order, element, &block, &index)
    if order.count == 0:
        insert_block(order, 0)
    elif order.counts[block] == order.block_capacity < BLOCK_MAX:
        items = <Item*>realloc(order.blocks[0], 2 * order.block_capacity * sizeof(Item))
        if items == NULL:
            raise MemoryError
        order.blocks[0] = items
        order.block_capacity *= 2
    elif order.counts[block] == BLOCK_MAX:
        insert_block(order, block + 1)
        # An append at the very end starts a nearly empty block instead of splitting in half, so rising scores
        # such as times fill every block.
        half = index if block + 2 == order.count and index == BLOCK_MAX else BLOCK_MAX // 2
        if block == 0 and index == 0:
            # The start of the order is treated alike, because LPUSH adds there.
            half = 1
        move_items(order.blocks[block + 1], 0, order.blocks[block], half, BLOCK_MAX - half)
        order.counts[block] = <int32_t>half
        order.counts[block + 1] = <int32_t>(BLOCK_MAX - half)
        set_top(order, block)
        if index > half or half == BLOCK_MAX:
            block += 1
            index -= half
        else:
            set_top(order, block + 1)
    items = order.blocks[block]
    move_items(items, index + 1, items, index, order.counts[block] - index)
    items[index] = Item(element.score, element)
    order.counts[block] += 1
    set_top(order, block)
    return 0


cdef inline void join_blocks(Order* order, Py_ssize_t at) noexcept nogil:
    """Merge a block with the next one, if together they fill at most two thirds of a block."""
    if at < 0 or at + 1 >= order.count or 3 * (order.counts[at] + order.counts[at + 1]) > 2 * BLOCK_MAX:
        return
    move_items(order.blocks[at], order.counts[at], order.blocks[at + 1], 0, order.counts[at + 1])
    order.counts[at] += order.counts[at + 1]
    set_top(order, at)
    remove_block(order, at + 1)


cdef inline void remove_at(Order* order, Py_ssize_t block, Py_ssize_t index) noexcept nogil:
    cdef Item* items = order.blocks[block]
    order.counts[block] -= 1
    move_items(items, index, items, index + 1, order.counts[block] - index)
    if order.counts[block] == 0:
        remove_block(order, block)
        return
    set_top(order, block)
    if order.counts[block] < BLOCK_SPARSE:
        join_blocks(order, block)
        join_blocks(order, block - 1)


cdef inline void clear_order(Order* order) noexcept nogil:
    cdef Py_ssize_t i
    for i in range(order.count):
        free(order.blocks[i])
    free(order.blocks)
    free(order.tops)
    free(order.counts)
    order.blocks = NULL
    order.tops = NULL
    order.counts = NULL
    order.count = order.capacity = 0
