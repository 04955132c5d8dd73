# Inline encoders of the Redis replies that list a collection's elements, for collection_index.pyx.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memcpy

from ranking cimport Element, name_of, value_of
from resp_run cimport bulk_reply, number_reply, put_bulk
from resp_text cimport Text
from scores cimport SCORE_MAX, put_score

cdef enum:
    WITH_NAMES = 1
    WITH_VALUES = 2
    # The most bytes that a bulk string adds to its text: marker, length, two line ends.
    FRAME = 26


cdef inline bytes text_of_score(double score):
    cdef unsigned char text[SCORE_MAX]
    return text[: put_score(text, score)]


cdef inline unsigned char* put_element(unsigned char* out, const Element* element, int part) noexcept nogil:
    if part & WITH_NAMES:
        out = put_bulk(out, <Text>name_of(element), element.name_length)
    if part & WITH_VALUES:
        out = put_bulk(out, <Text>value_of(element), element.value_length)
    return out


cdef inline bytes reply_of(Element** elements, Py_ssize_t count, int part, unsigned char marker):
    """Encode an array, set or map of the elements' names, values or both."""
    cdef Py_ssize_t i, items = count << (part == WITH_NAMES | WITH_VALUES and marker != c'%')
    cdef Py_ssize_t size = number_reply(marker, items, NULL)
    cdef bytes reply
    cdef unsigned char* out
    for i in range(count):
        if part & WITH_NAMES:
            size += bulk_reply(NULL, elements[i].name_length, NULL)
        if part & WITH_VALUES:
            size += bulk_reply(NULL, elements[i].value_length, NULL)
    reply = PyBytes_FromStringAndSize(NULL, size)
    out = <unsigned char*>PyBytes_AS_STRING(reply)
    out += number_reply(marker, items, out)
    for i in range(count):
        out = put_element(out, elements[i], part)
    return reply


cdef inline bytes ranking_reply(Element** elements, Py_ssize_t count, bint reverse, bint scores, int protocol):
    """Encode the members of a sorted set in the order of `elements` or reversed, maybe with scores."""
    cdef Py_ssize_t i, size = FRAME
    cdef bytes reply
    cdef unsigned char* out
    cdef unsigned char text[SCORE_MAX]
    cdef const Element* element
    for i in range(count):
        size += 2 * FRAME + SCORE_MAX + elements[i].name_length
    reply = PyBytes_FromStringAndSize(NULL, size)
    out = <unsigned char*>PyBytes_AS_STRING(reply)
    out += number_reply(c'*', count << (scores and protocol == 2), out)
    for i in range(count):
        element = elements[count - 1 - i if reverse else i]
        if scores and protocol == 3:
            memcpy(out, b"*2\r\n", 4)
            out += 4
        out = put_element(out, element, WITH_NAMES)
        if scores and protocol == 3:
            out[0] = c','
            out += 1 + put_score(out + 1, element.score)
            out[0] = 13
            out[1] = 10
            out += 2
        elif scores:
            out = put_bulk(out, text, put_score(text, element.score))
    return reply[: out - <unsigned char*>PyBytes_AS_STRING(reply)]
