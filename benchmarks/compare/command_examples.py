"""An example of each command with keys, for commands.py.

An example is written as in a shell, with ``;`` between the commands of one request. In its words:

- ``@`` is one of 2,000 numbers, drawn for each request. ``#`` is a number that no other request has.
- A word like ``hash:@`` or ``set2:{@}`` is a key. Each example has keys of its own. The name of a key tells
  what it holds at first: see ``CONTENTS``. Keys with other names do not exist at first.
- ``VALUE`` is 100 bytes. ``CONTEXT`` is the context that SADIK.GET gives for the request's key.
- ``PAYLOAD`` is the DUMP of ``VALUE``.

The keys of one request share a tag, except where applications use any keys together, as with MGET.
"""

from __future__ import annotations

import hashlib
import random
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count

import redis

from sadik.rdb import encode_payload

KEYS = 2000
VALUE = "x" * 100
KEY = re.compile(r"([a-z]+)\d?:")
FIRST_DRAWN, FIRST_OWN = 10**11, 10**8
"""The numbers for ``@`` and ``#`` begin here, so each kind has one length and no leading zeros."""

BACKLOG = "XGROUP CREATE KEY g 0 MKSTREAM ; XADD KEY 1-1 f VALUE"
CONTENTS = {
    "string": "SET KEY VALUE",
    "expiring": "SET KEY VALUE EX 3600",
    "counter": "INCR KEY",
    "hash": "HSET KEY f0 0 f1 1 f2 2 f3 3 f4 4 f5 5 f6 6 f7 7",
    "set": "SADD KEY 0 1 2 3 4 5 6 7",
    "half": "SADD KEY 4 5 6 7 8 9 10 11",
    "ranks": "ZADD KEY 0 m0 1 m1 2 m2 3 m3 4 m4 5 m5 6 m6 7 m7",
    "words": "ZADD KEY 0 m4 0 m5 0 m6 0 m7 0 m8 0 m9 0 ma 0 mb",
    "board": "ZADD KEY @ m@",
    "places": "GEOADD KEY 13.40 52.52 m0 13.38 52.51 m1 13.45 52.50 m2 11.58 48.14 m3",
    "list": "RPUSH KEY 0 1 2 3 4 5 6 7 8 9",
    "stream": "XADD KEY * f VALUE ; XADD KEY * f VALUE ; XADD KEY * f VALUE",
    "jobs": f"{BACKLOG} ; XREADGROUP GROUP g c STREAMS KEY >",
    "sketch": "PFADD KEY a b c d e f g h",
}
"""The request that fills a key of each name. It is sent for each value of ``@``."""

COUNT_SCRIPT = (
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return n"
)
WINDOW_SCRIPT = (
    "local k, c = KEYS[1], redis.call c('ZREMRANGEBYSCORE', k, 0, 5) c('ZADD', k, 10, ARGV[1]) "
    "c('PEXPIRE', k, 60000) return c('ZCARD', k)"
)
READ_SCRIPT = "return redis.call('GET', KEYS[1])"

LEFT_OUT = dict.fromkeys(
    ("SADIK.POP", "SADIK.PLACE", "SADIK.XPLACE"),
    "a step of a pop or an import, which nodes and Sadik's own tools send",
) | dict.fromkeys(("SADIK.GUARD", "SADIK.EXEC"), "a step of EXEC, which nodes send to each other")
"""Commands that need no example, each with the reason."""
LEFT_OUT |= dict.fromkeys(
    ("SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"), "its channels are only routed like keys"
)


@dataclass(frozen=True)
class Example:
    """A request to measure.

    Attributes:
        before: Sent once for each request, with its numbers, before the run. It writes what the request
            takes away, so that no request finds nothing to do.
        nearest: What Redis gets instead, because Redis 7.0 lacks the command.
        may_be_zero: The reply may be 0 although the command has done its work.
    """

    line: str
    before: str = ""
    nearest: str = ""
    may_be_zero: bool = False

    @property
    def name(self) -> str:
        return self.line.split()[0]


def plain(*lines: str) -> list[Example]:
    return [Example(line) for line in lines]


def after(before: str, *lines: str) -> list[Example]:
    return [Example(line, before) for line in lines]


def sha(script: str) -> str:
    return hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest()


EXAMPLES = [
    # Strings, counters and bits.
    *plain("GET string:@", "SET string:@ VALUE", "SETNX new:# VALUE", "GETSET string:@ VALUE"),
    *plain("SETEX string:@ 600 VALUE", "PSETEX string:@ 600000 VALUE", "GETEX string:@ EX 600"),
    *plain("MGET string:@ string2:@", "MSET string:@ VALUE string2:@ VALUE"),
    *plain("MSETNX new:{#} VALUE new2:{#} VALUE", "STRLEN string:@", "APPEND string:@ x"),
    *plain("SETRANGE string:@ 10 #", "GETRANGE string:@ 10 19", "SUBSTR string:@ 10 19"),
    *plain("INCR counter:@", "INCRBY counter:@ 5", "DECR debt:@", "DECRBY debt:@ 5"),
    *plain("INCRBYFLOAT counter:@ 0.5", "GETBIT string:@ 1", "BITCOUNT string:@", "BITPOS string:@ 1"),
    *plain("BITOP XOR new:{@} string:{@} counter:{@}", "BITFIELD string:@ INCRBY u16 0 1"),
    *plain("BITFIELD_RO string:@ GET u16 0", "LCS string:{@} string2:{@}"),
    Example("SETBIT new:# 100 1", "SET new:# VALUE", may_be_zero=True),
    # Keys of any type.
    *after("SET new:# VALUE", "GETDEL new:#", "DEL new:#", "UNLINK new:#"),
    Example("DELEX new:# IFEQ VALUE", "SET new:# VALUE", nearest="DEL new:#"),
    *after("SET new:{#} VALUE", "RENAME new:{#} new2:{#}", "RENAMENX new:{#} new2:{#}"),
    *plain("EXISTS string:@", "TOUCH string:@", "TYPE string:@", "COPY string:{@} new:{@}#"),
    *plain("DUMP hash:@", "RESTORE new:# 0 PAYLOAD", "RESTORE-ASKING new:# 0 PAYLOAD"),
    *after("SET new:# VALUE", "MOVE new:# 1"),
    *plain("OBJECT ENCODING string:@", "MEMORY USAGE string:@", "WATCH string:@ ; UNWATCH"),
    *plain("EXPIRE string:@ 600", "PEXPIRE string:@ 600000"),
    *plain("EXPIREAT string:@ 4#", "PEXPIREAT string:@ 4#000"),
    *plain("TTL expiring:@", "PTTL expiring:@", "EXPIRETIME expiring:@", "PEXPIRETIME expiring:@"),
    *after("SET new:# VALUE EX 3600", "PERSIST new:#"),
    # Hashes.
    Example("HSET hash:@ f VALUE", may_be_zero=True),
    *plain("HMSET hash:@ f0 # f1 #", "HSETNX new:# f VALUE", "HINCRBY hash:@ f1 1"),
    *plain("HINCRBYFLOAT hash:@ f1 0.5", "HGET hash:@ f1", "HMGET hash:@ f1 f2", "HEXISTS hash:@ f1"),
    *plain("HSTRLEN hash:@ f1", "HGETALL hash:@", "HKEYS hash:@", "HVALS hash:@", "HLEN hash:@"),
    *plain("HRANDFIELD hash:@", "HSCAN hash:@ 0"),
    *after("HSET hash:@ f# 1", "HDEL hash:@ f#"),
    Example("HEXPIRE hash:@ 3600 FIELDS 1 f1", nearest="EXPIRE hash:@ 3600"),
    Example("HPEXPIRE hash:@ 3600000 FIELDS 1 f1", nearest="PEXPIRE hash:@ 3600000"),
    Example("HEXPIREAT hash:@ 9000000000 FIELDS 1 f1", nearest="EXPIREAT hash:@ 9000000000"),
    Example("HPEXPIREAT hash:@ 9000000000000 FIELDS 1 f1", nearest="PEXPIREAT hash:@ 9000000000000"),
    *(
        Example(f"{name} hash:@ FIELDS 1 f1", nearest="HMGET hash:@ f1")
        for name in ("HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME", "HPERSIST")
    ),
    Example("HGETEX hash:@ EX 3600 FIELDS 1 f1", nearest="HMGET hash:@ f1"),
    Example("HSETEX hash:@ EX 3600 FIELDS 1 f1 VALUE", nearest="HMSET hash:@ f1 VALUE"),
    Example("HGETDEL hash:@ FIELDS 1 f#", "HSET hash:@ f# 1", nearest="HDEL hash:@ f#"),
    # Sets.
    *plain("SADD set:@ m#", "SISMEMBER set:@ 1", "SMISMEMBER set:@ 1 2", "SMEMBERS set:@", "SCARD set:@"),
    *plain("SSCAN set:@ 0", "SRANDMEMBER set:@", "SINTERCARD 2 set:{@} half:{@}"),
    *after("SADD set:@ m#", "SREM set:@ m#", "SPOP set:@"),
    *after("SADD set:{@} m#", "SMOVE set:{@} half:{@} m#"),
    *(Example(f"{name} set:{{@}} half:{{@}}") for name in ("SINTER", "SUNION", "SDIFF")),
    *(Example(f"{name}STORE new:{{@}} set:{{@}} half:{{@}}") for name in ("SINTER", "SUNION", "SDIFF")),
    # Sorted sets.
    Example("ZADD ranks:@ # m1", may_be_zero=True),
    *plain("ZINCRBY ranks:@ 1 m1", "ZSCORE ranks:@ m1", "ZMSCORE ranks:@ m1 m2", "ZCARD ranks:@"),
    *plain("ZCOUNT ranks:@ 2 5", "ZLEXCOUNT words:@ [m5 [m8", "ZRANK ranks:@ m3", "ZREVRANK ranks:@ m3"),
    *plain("ZRANGE ranks:@ 0 3", "ZREVRANGE ranks:@ 0 3", "ZRANGESTORE new:{@} ranks:{@} 0 3"),
    *plain("ZRANGEBYSCORE ranks:@ 2 5", "ZREVRANGEBYSCORE ranks:@ 5 2", "ZRANGEBYLEX words:@ [m5 [m8"),
    *plain("ZREVRANGEBYLEX words:@ [m8 [m5", "ZRANDMEMBER ranks:@", "ZSCAN ranks:@ 0"),
    *after("ZADD ranks:@ # m#", "ZREM ranks:@ m#", "ZREMRANGEBYRANK ranks:@ 0 0"),
    *after("ZADD ranks:@ # m#", "ZREMRANGEBYSCORE ranks:@ # #", "ZPOPMIN ranks:@", "ZPOPMAX ranks:@"),
    *after("ZADD ranks:@ # m#", "BZPOPMIN ranks:@ 1", "BZPOPMAX ranks:@ 1"),
    *after("ZADD ranks:@ # m#", "ZMPOP 1 ranks:@ MIN", "BZMPOP 1 1 ranks:@ MIN"),
    *after("ZADD words:@ 0 m#", "ZREMRANGEBYLEX words:@ [m# [m#"),
    *(Example(f"{name} 2 ranks:{{@}} words:{{@}}") for name in ("ZINTER", "ZUNION", "ZDIFF", "ZINTERCARD")),
    *(Example(f"{name}STORE new:{{@}} 2 ranks:{{@}} words:{{@}}") for name in ("ZINTER", "ZUNION", "ZDIFF")),
    # Places.
    *plain("GEOADD places:@ 13.4 52.5 m#", "GEOPOS places:@ m1", "GEOHASH places:@ m1"),
    *plain("GEODIST places:@ m1 m2", "GEOSEARCH places:@ FROMMEMBER m1 BYRADIUS 10 km ASC"),
    *plain("GEOSEARCHSTORE new:{@} places:{@} FROMMEMBER m1 BYRADIUS 10 km"),
    *plain("GEORADIUS places:@ 13.4 52.5 10 km", "GEORADIUS_RO places:@ 13.4 52.5 10 km"),
    *plain("GEORADIUSBYMEMBER places:@ m1 10 km", "GEORADIUSBYMEMBER_RO places:@ m1 10 km"),
    # Lists.
    *(Example(f"{name} list:@ VALUE") for name in ("LPUSH", "RPUSH", "LPUSHX", "RPUSHX")),
    *plain("LLEN list:@", "LRANGE list:@ 0 9", "LINDEX list:@ 5", "LPOS list:@ 5", "LSET list:@ 5 #"),
    *plain("LINSERT list:@ AFTER 5 #", "SORT list:@ DESC", "SORT_RO list:@ DESC"),
    *after("RPUSH list:@ VALUE", "LPOP list:@", "RPOP list:@", "BLPOP list:@ 1", "BRPOP list:@ 1"),
    *after("RPUSH list:@ VALUE", "LMPOP 1 list:@ LEFT", "BLMPOP 1 1 list:@ LEFT", "LTRIM list:@ 1 -1"),
    *after("RPUSH list:@ #", "LREM list:@ 1 #"),
    *after(
        "RPUSH list:{@} VALUE",
        "LMOVE list:{@} new:{@} LEFT RIGHT",
        "BLMOVE list:{@} new:{@} LEFT RIGHT 1",
        "RPOPLPUSH list:{@} new:{@}",
        "BRPOPLPUSH list:{@} new:{@} 1",
    ),
    # Streams.
    *plain("XADD stream:@ * f VALUE", "XLEN stream:@", "XRANGE stream:@ - +", "XREVRANGE stream:@ + -"),
    *plain("XREAD COUNT 10 STREAMS stream:@ 0"),
    *after(BACKLOG.replace("KEY", "new:#"), "XREADGROUP GROUP g c COUNT 1 STREAMS new:# >"),
    *plain("XCLAIM jobs:@ g c 0 1-1", "XAUTOCLAIM jobs:@ g c 0 0", "XSETID jobs:@ 2-1"),
    *plain("XPENDING jobs:@ g", "XINFO GROUPS jobs:@", "XGROUP CREATE new:# g 0 MKSTREAM"),
    *after(CONTENTS["jobs"].replace("KEY", "new:#"), "XACK new:# g 1-1"),
    Example("XACKDEL new:# g IDS 1 1-1", CONTENTS["jobs"].replace("KEY", "new:#"), "XACK new:# g 1-1"),
    Example("XDELEX new:# IDS 1 1-1", "XADD new:# 1-1 f VALUE", "XDEL new:# 1-1"),
    *after("XADD new:# 1-1 f VALUE ; XADD new:# 1-2 f VALUE", "XDEL new:# 1-1", "XTRIM new:# MAXLEN 1"),
    # HyperLogLog.
    Example("PFADD sketch:@ e#", may_be_zero=True),
    *plain("PFCOUNT sketch:@", "PFMERGE new:{@}# sketch:{@} sketch2:{@}"),
    # Scripts.
    *plain(f'EVAL "{COUNT_SCRIPT}" 1 new:@', f"EVALSHA {sha(COUNT_SCRIPT)} 1 new:@"),
    *plain(f'EVAL_RO "{READ_SCRIPT}" 1 string:@', f"EVALSHA_RO {sha(READ_SCRIPT)} 1 string:@"),
    # Sadik's own.
    Example("SADIK.GET string:@", nearest="GET string:@"),
    Example("SADIK.PUT new:# CONTEXT VALUE", "SET new:# old", nearest="SET new:# VALUE"),
    Example("SADIK.DEL new:# CONTEXT", "SET new:# VALUE", nearest="DEL new:#"),
    Example("SADIK.COPY string:{@} new:{@}#", nearest="COPY string:{@} new:{@}#"),
    Example("SADIK.EXPLAIN string:@", nearest="DUMP string:@"),
]

COMMON = [
    *plain("SET string:@ VALUE", "GET string:@", "SET string:@ VALUE EX 600", "SET lock:@ v NX PX 600000"),
    *plain("GETEX string:@ EX 600", "EXPIRE string:@ 600", "INCR counter:@"),
    *plain("HSET hash:@ f VALUE"),
    Example("HGET hash:@ f", "HSET hash:@ f VALUE"),
    *plain("HGETALL hash:@", "HINCRBY hash:@ n 1", "SADD set:@ m", "SMEMBERS set:@"),
    *plain("ZADD board:all # m@", "ZREVRANGE board:all 0 9 WITHSCORES", "ZRANK board:all m@"),
    *plain("LPUSH list:@ VALUE", "LRANGE list:@ 0 9"),
    *after("LPUSH list:@ VALUE", "RPOP list:@"),
    *plain("XADD new:@ MAXLEN 100 * f VALUE", "PFADD new:@ e#", "PUBLISH news VALUE"),
    *plain(f'EVAL "{COUNT_SCRIPT}" 1 new:@', f'EVAL "{WINDOW_SCRIPT}" 1 new:@ m#'),
]
"""The requests that applications send most. Some change nothing, such as a SET NX of a lock that is taken."""


def ask(port: int, requests: Sequence[bytes], replies: int = 1) -> list[object]:
    """The reply to the first command of each encoded request, as RESP2 has it. Raises at an error."""
    connection = redis.Connection(host="127.0.0.1", port=port, protocol=2, socket_timeout=60)
    found = []
    try:
        for start in range(0, len(requests), 200):
            part = requests[start : start + 200]
            connection.send_packed_command([b"".join(part)])
            found += [connection.read_response() for _ in range(replies * len(part))][::replies]
    finally:
        connection.disconnect()
    return found


def encoded(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def commands_of(port: int) -> dict[str, bool]:
    """Each command of a server's table, and whether it or one of its subcommands takes keys."""

    def has_keys(row: list) -> bool:
        _, _, flags, first_key, _, _, _, _, key_specs, subcommands = row
        return bool(first_key or key_specs) or b"movablekeys" in flags or any(map(has_keys, subcommands))

    (rows,) = ask(port, [encoded(b"COMMAND")])
    return {row[0].decode().upper(): has_keys(row) for row in rows}


def without_example(commands: dict[str, bool]) -> list[str]:
    """The commands with keys that have neither an example nor a reason to be left out."""
    known = {example.name for example in EXAMPLES} | LEFT_OUT.keys()
    return sorted(name for name, has_keys in commands.items() if has_keys and name not in known)


def load_scripts(port: int) -> None:
    ask(port, [encoded(b"SCRIPT", b"LOAD", script.encode()) for script in (COUNT_SCRIPT, READ_SCRIPT)])


def replies_to(line: str) -> int:
    return shlex.split(line).count(";") + 1


class Requests:
    """Makes the encoded requests of an example for one server.

    Args:
        prefix: Begins all keys.
        is_redis: The server gets the example's nearest command, if there is one.
        keys: How many values ``@`` has.
    """

    def __init__(self, example: Example, port: int, prefix: str, *, is_redis: bool, keys: int = KEYS) -> None:
        self.line = (is_redis and example.nearest) or example.line
        self._port, self._prefix = port, prefix
        self._drawn = [b"%d" % (FIRST_DRAWN + number) for number in range(keys)]
        self._own = count(FIRST_OWN)
        self._random = random.Random(0)

    def contents(self) -> Iterator[tuple[list[bytes], int]]:
        """For each key of the example, the requests that fill it, and the replies to each of them."""
        numbers = [(drawn, b"") for drawn in self._drawn]
        for word in shlex.split(self.line):
            if (key := KEY.match(word)) and key[1] in CONTENTS:
                line = CONTENTS[key[1]].replace("KEY", word)
                yield self.encode(line, numbers), replies_to(line)

    def draw(self, requests: int) -> list[tuple[bytes, bytes]]:
        """The values of ``@`` and ``#`` for the next requests."""
        return [(drawn, b"%d" % next(self._own)) for drawn in self._random.choices(self._drawn, k=requests)]

    def encode(self, line: str, numbers: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
        """A request for each pair of numbers."""
        # Marks as long as the numbers keep the lengths of the words right.
        drawn_mark, own_mark = "@" * len(str(FIRST_DRAWN)), "#" * len(str(FIRST_OWN))
        commands: list[list[bytes]] = [[]]
        for word in shlex.split(line.replace("@", drawn_mark).replace("#", own_mark)):
            if word == ";":
                commands.append([])
            else:
                text = self._prefix + word if KEY.match(word) else VALUE if word == "VALUE" else word
                commands[-1].append(encode_payload(VALUE.encode()) if word == "PAYLOAD" else text.encode())
        marks, numbers = (drawn_mark.encode(), own_mark.encode()), list(numbers)

        def numbered(form: bytes) -> list[bytes]:
            return [form.replace(marks[0], drawn).replace(marks[1], own) for drawn, own in numbers]

        requests = numbered(b"".join(encoded(*words) for words in commands))
        if b"CONTEXT" not in commands[0]:
            return requests
        found = ask(self._port, numbered(encoded(b"SADIK.GET", commands[0][1])))
        return [
            request.replace(b"$7\r\nCONTEXT", b"$%d\r\n%b" % (len(reply[0]), reply[0]))
            for request, reply in zip(requests, found, strict=True)
        ]
