# The table of fast-path commands: the operations that each adds to a batch, and its reply. Inline, for resp.pyx.

from libc.stdint cimport INT64_MIN, int64_t

from resp_text cimport Text, is_word, to_int64
from sadik.kernels.native.batch cimport (
    ADD_KIND, DELETE_KIND, GET_KIND, KEY_KIND, LOOK_KIND, MAKE_KIND, SCORE_KIND, SET_KIND,
)

cdef extern from *:
    """
    enum {
        AS_DONE, AS_VALUE, AS_VALUES, AS_COUNT, AS_DELETED, AS_LENGTH, AS_TYPE, AS_TTL, AS_PTTL, AS_EXPIRETIME,
        AS_PEXPIRETIME, AS_RANGE,
        AS_SUM, AS_ADDED, AS_FLAGS, AS_CLAIMED, AS_NUMBER, AS_SCORE, AS_SIBLINGS, AS_CONTEXT
    };
    enum { GETS = 0, SETS = 1, LOOKS = 4, DELETES = 5, ADDS = 9, CLAIMS = 17, APPENDS = 21, SCORES = 25 };
    enum { CONTEXT_GETS = 32, CONTEXT_PUTS = 33 };
    enum { SET_ = 1, HASH_ = 2, SORTED_ = 3 };     /* of elements */
    typedef struct {
        const char* name;
        unsigned char name_length;
        unsigned char arguments;  /* their number, including the name; 0: any number of keys */
        unsigned char step;       /* the distance from one key to the next */
        signed char value;        /* the distance from a key to its value; 0: none;
                                     SCORED: each element follows its score */
        unsigned char kind;       /* the operation on each key; a LOOK precedes a DELETE, and a GET follows an ADD */
        unsigned char reply;
        short unit;               /* milliseconds in a unit of the time to live, or the sign of an increment */
        unsigned char element;    /* the kind of the collection, or 0. For a collection, `step` is the
                                     distance between elements, and a write begins with a LOOK */
    } fast_row;
    enum { SCORED = -1 };
    /* The row numbers of GET and SET equal the kinds of their operations. */
    static const fast_row FAST_ROWS[] = {
        {"get", 3, 2, 1, 0, GETS, AS_VALUE, 0, 0},
        {"set", 3, 3, 1, 1, SETS, AS_DONE, 0, 0},
        {"setex", 5, 4, 1, 2, SETS, AS_DONE, 1000, 0},
        {"psetex", 6, 4, 1, 2, SETS, AS_DONE, 1, 0},
        {"mset", 4, 0, 2, 1, SETS, AS_DONE, 0, 0},
        {"mget", 4, 0, 1, 0, GETS, AS_VALUES, 0, 0},
        {"getrange", 8, 4, 1, 0, GETS, AS_RANGE, 0, 0},
        {"substr", 6, 4, 1, 0, GETS, AS_RANGE, 0, 0},
        {"del", 3, 0, 1, 0, DELETES, AS_DELETED, 0, 0},
        {"unlink", 6, 0, 1, 0, DELETES, AS_DELETED, 0, 0},
        {"exists", 6, 0, 1, 0, LOOKS, AS_COUNT, 0, 0},
        {"touch", 5, 0, 1, 0, LOOKS, AS_COUNT, 0, 0},
        {"strlen", 6, 2, 1, 0, LOOKS, AS_LENGTH, 0, 0},
        {"type", 4, 2, 1, 0, LOOKS, AS_TYPE, 0, 0},
        {"ttl", 3, 2, 1, 0, LOOKS, AS_TTL, 0, 0},
        {"pttl", 4, 2, 1, 0, LOOKS, AS_PTTL, 0, 0},
        {"expiretime", 10, 2, 1, 0, LOOKS, AS_EXPIRETIME, 0, 0},
        {"pexpiretime", 11, 2, 1, 0, LOOKS, AS_PEXPIRETIME, 0, 0},
        {"incr", 4, 2, 1, 0, ADDS, AS_SUM, 1, 0},
        {"decr", 4, 2, 1, 0, ADDS, AS_SUM, -1, 0},
        {"incrby", 6, 3, 1, 1, ADDS, AS_SUM, 1, 0},
        {"decrby", 6, 3, 1, 1, ADDS, AS_SUM, -1, 0},
        {"hincrby", 7, 4, 1, 1, ADDS, AS_SUM, 1, HASH_},
        {"hset", 4, 0, 2, 1, SETS, AS_ADDED, 0, HASH_},
        {"hmset", 5, 0, 2, 1, SETS, AS_DONE, 0, HASH_},
        {"hget", 4, 3, 1, 0, GETS, AS_VALUE, 0, HASH_},
        {"hmget", 5, 0, 1, 0, GETS, AS_VALUES, 0, HASH_},
        {"hexists", 7, 3, 1, 0, LOOKS, AS_COUNT, 0, HASH_},
        {"hstrlen", 7, 3, 1, 0, LOOKS, AS_LENGTH, 0, HASH_},
        {"hdel", 4, 0, 1, 0, DELETES, AS_DELETED, 0, HASH_},
        {"sadd", 4, 0, 1, 0, SETS, AS_ADDED, 0, SET_},
        {"srem", 4, 0, 1, 0, DELETES, AS_DELETED, 0, SET_},
        {"sismember", 9, 3, 1, 0, LOOKS, AS_COUNT, 0, SET_},
        {"smismember", 10, 0, 1, 0, LOOKS, AS_FLAGS, 0, SET_},
        {"zadd", 4, 0, 2, SCORED, SETS, AS_ADDED, 0, SORTED_},
        {"zrem", 4, 0, 1, 0, DELETES, AS_DELETED, 0, SORTED_},
        {"zincrby", 7, 4, 2, SCORED, SCORES, AS_SCORE, 0, SORTED_},
        {"append", 6, 3, 1, 1, APPENDS, AS_NUMBER, 0, 0},
        {"setnx", 5, 3, 1, 1, CLAIMS, AS_COUNT, 0, 0},
        {"sadik.get", 9, 2, 1, 0, CONTEXT_GETS, AS_SIBLINGS, 0, 0},
        {"sadik.put", 9, 4, 1, 2, CONTEXT_PUTS, AS_CONTEXT, 0, 0},
        {"sadik.del", 9, 3, 1, 0, CONTEXT_PUTS, AS_CONTEXT, 0, 0},
        /* The last row is that of SET with NX. */
        {"set", 3, 4, 1, 1, CLAIMS, AS_CLAIMED, 0, 0},
    };
    #define ROWS ((int)(sizeof FAST_ROWS / sizeof FAST_ROWS[0]))
    #define TTL_MS_MAX ((int64_t)1 << 48)
    """
    const int AS_DONE, AS_VALUE, AS_VALUES, AS_COUNT, AS_DELETED, AS_LENGTH, AS_TYPE, AS_SIBLINGS, AS_CONTEXT
    const int AS_TTL, AS_PTTL, AS_EXPIRETIME, AS_PEXPIRETIME, AS_RANGE, AS_SUM
    const int AS_ADDED, AS_FLAGS, AS_CLAIMED, AS_NUMBER, AS_SCORE
    const int ROWS
    const int SCORED
    const int64_t TTL_MS_MAX
    ctypedef struct fast_row:
        const char* name
        unsigned char name_length, arguments, step, kind, reply, element
        signed char value
        short unit
    const fast_row FAST_ROWS[]

cdef enum:
    NONE = -1
    GET_ROW = 0
    SET_ROW = 1


cdef inline int first_of(int row) noexcept nogil:
    """The index of the argument with a command's first key, or with its first element or score."""
    return 2 if FAST_ROWS[row].element else 1


cdef inline int leading_of(int row) noexcept nogil:
    """The number of operations on a collection's key. They come before the operations on its elements."""
    if not FAST_ROWS[row].element:
        return 0
    return 2 if FAST_ROWS[row].kind in (SET_KIND, ADD_KIND, SCORE_KIND) else 1


cdef inline int operations_of(int row) noexcept nogil:
    """The number of operations for each key or element of a command."""
    cdef int kind = FAST_ROWS[row].kind
    return 2 if kind == DELETE_KIND or kind == ADD_KIND or (kind == SET_KIND and FAST_ROWS[row].element) else 1


cdef inline int kind_of_operation(int row, Py_ssize_t number) noexcept nogil:
    """The kind of a command's operation `number`, counted from 0."""
    cdef int kind = FAST_ROWS[row].kind
    if number < leading_of(row):
        return MAKE_KIND if number else KEY_KIND
    number -= leading_of(row)
    if operations_of(row) == 1:
        return kind
    if kind == ADD_KIND:
        return GET_KIND if number % 2 else ADD_KIND
    return kind if number % 2 else LOOK_KIND


cdef inline int fast_row_of(Py_ssize_t count, const Text* item, const Py_ssize_t* length) noexcept nogil:
    """The row of a command by its name and number of arguments; `count` is at least one."""
    cdef int row
    for row in range(ROWS):
        if length[0] == FAST_ROWS[row].name_length and is_word(item[0], length[0], FAST_ROWS[row].name, length[0]):
            if FAST_ROWS[row].arguments == 0:
                count -= first_of(row)
                return row if count > 0 and count % FAST_ROWS[row].step == 0 else NONE
            if row == SET_ROW and (count == 4 or count == 6):
                return ROWS - 1
            if count == FAST_ROWS[row].arguments or (row == SET_ROW and count == 5):
                return row
            return NONE
    return NONE


cdef inline bint fast_numbers(
    int row, Py_ssize_t count, const Text* item, const Py_ssize_t* length, int64_t* numbers
) noexcept nogil:
    """Parse a command's numbers: a time to live in milliseconds (-1 for none), a range, or an increment."""
    cdef int64_t unit = FAST_ROWS[row].unit
    cdef int at = 2
    cdef bint claims = row == ROWS - 1
    if FAST_ROWS[row].kind == ADD_KIND:
        numbers[0] = unit
        if FAST_ROWS[row].value == 0:
            return True
        if not to_int64(item[count - 1], length[count - 1], numbers) or (unit < 0 and numbers[0] == INT64_MIN):
            return False
        numbers[0] *= unit
        return True
    if FAST_ROWS[row].reply == AS_RANGE:
        return to_int64(item[2], length[2], &numbers[0]) and to_int64(item[3], length[3], &numbers[1])
    numbers[0] = -1
    if claims and not is_word(item[3], length[3], b"nx", 2):
        if not is_word(item[count - 1], length[count - 1], b"nx", 2):
            return False
        count -= 1
    if (row == SET_ROW or claims) and count >= 5:
        at = <int>count - 1
        if is_word(item[at - 1], length[at - 1], b"ex", 2):
            unit = 1000
        elif is_word(item[at - 1], length[at - 1], b"px", 2):
            unit = 1
        else:
            return False
    if unit == 0:
        return True
    if not to_int64(item[at], length[at], numbers) or not 1 <= numbers[0] <= TTL_MS_MAX // unit:
        return False
    numbers[0] *= unit
    return True
