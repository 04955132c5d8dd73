"""An example of each writing command, with the state that it leaves.

``A`` and ``B`` stand for two keys with one hash tag, and ``;`` separates commands. A state has the words of
each reply to the fixture's reads, with ``|`` between replies.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from sadik.sim.campaign.calls import Call, Word, Words
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS


class Fixture(NamedTuple):
    """The commands that create some keys, those that read them, and their initial state."""

    setup: str
    read: str
    before: str
    has_ttls: bool = False


class Example(NamedTuple):
    """Commands, and the state in which they leave a fixture."""

    fixture: Fixture
    commands: str
    after: str


_SCRIPT: Final = "return redis.call('append', KEYS[1], 'y')"
_YEAR_2100_S: Final = 4_102_444_800
_PLACEHOLDERS: Final[dict[str, Word]] = {
    "$s": LONG_TTL_MS // 1000,
    "$ms": LONG_TTL_MS,
    "$at_s": _YEAR_2100_S,
    "$at_ms": 1000 * _YEAR_2100_S,
    "$script": _SCRIPT,
    "$sha": hashlib.sha1(_SCRIPT.encode(), usedforsecurity=False).hexdigest(),
    "$dump_of_10": b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb",
    "$no_context": "",
}
_TABLE: Final = {
    Fixture("SET A x", "GET A; GET B", "x|"): {
        "SET A y XX": "y|",
        "SETNX B y": "x|y",
        "GETSET A y": "y|",
        "GETDEL A": "|",
        "MSET A y B z": "y|z",
        "MSETNX B y": "x|y",
        "APPEND A y": "xy|",
        "SETRANGE A 1 y": "xy|",
        "SETBIT A 7 1": "y|",
        "BITFIELD A INCRBY u8 0 1": "y|",
        "BITOP OR B A": "x|x",
        "DELEX A IFEQ x": "|",
        "RENAMENX A B": "|x",
        "SADIK.COPY A B": "x|x",
        "SADIK.PUT B $no_context y": "x|y",
        "RESTORE A 0 $dump_of_10 REPLACE": "10|",
        "RESTORE-ASKING B 0 $dump_of_10": "x|10",
        "EVAL $script 1 A": "xy|",
        "SCRIPT LOAD $script; EVALSHA $sha 1 A": "xy|",
    },
    Fixture("INCRBY A 5", "GET A", "5"): {
        "INCR A": "6",
        "DECR A": "4",
        "INCRBY A 2": "7",
        "DECRBY A 2": "3",
        "INCRBYFLOAT A 0.5": "5.5",
        "SET A 1": "1",
    },
    Fixture("SET A x", "GET A; PTTL A", "x|-1", has_ttls=True): {
        "SETEX A $s y": "y|long",
        "PSETEX A $ms y": "y|long",
        "GETEX A EX $s": "x|long",
        "EXPIRE A $s": "x|long",
        "PEXPIRE A $ms": "x|long",
        "EXPIREAT A $at_s": "x|long",
        "PEXPIREAT A 1": "|-2",
        "EXPIRE A $s; PERSIST A": "x|-1",
    },
    Fixture("HSET A f 1 g 2", "HMGET A f g h; HMGET B f g", "1 2|"): {
        "HSET A f 3": "3 2|",
        "HMSET A g 3 h 4": "1 3 4|",
        "HSETNX A h 3": "1 2 3|",
        "HINCRBY A f 2": "3 2|",
        "HINCRBYFLOAT A f 0.5": "1.5 2|",
        "HDEL A f": "2|",
        "HGETDEL A FIELDS 1 g": "1|",
        "COPY A B": "1 2|1 2",
        "RENAME A B": "|1 2",
        "DEL A": "|",
        "UNLINK A": "|",
    },
    Fixture("HSET A f 1 g 2", "HMGET A f g; HPTTL A FIELDS 1 f", "1 2|-1"): {
        "HEXPIRE A $s FIELDS 1 f": "1 2|long",
        "HPEXPIRE A $ms FIELDS 1 f": "1 2|long",
        "HEXPIREAT A 1 FIELDS 1 f": "2|-2",
        "HPEXPIREAT A $at_ms FIELDS 1 f": "1 2|long",
        "HGETEX A EX $s FIELDS 1 f": "1 2|long",
        "HSETEX A EX $s FIELDS 1 f 3": "3 2|long",
        "HEXPIRE A $s FIELDS 1 f; HPERSIST A FIELDS 1 f": "1 2|-1",
    },
    Fixture("SADD A x y; SADD B y z", "SORT_RO A ALPHA; SORT_RO B ALPHA", "x y|y z"): {
        "SADD A z": "x y z|y z",
        "SREM A x": "y|y z",
        "SPOP A 2": "|y z",
        "SMOVE A B x": "y|x y z",
        "SINTERSTORE B A B": "x y|y",
        "SUNIONSTORE B A B": "x y|x y z",
        "SDIFFSTORE B A B": "x y|x",
    },
    Fixture("ZADD A 1 x 2 y; ZADD B 3 y 9 z", "ZRANGE A 0 -1; ZRANGE B 0 -1", "x y|y z"): {
        "ZADD A GT 3 x": "y x|y z",
        "ZINCRBY A 2 x": "y x|y z",
        "ZREM A x": "y|y z",
        "ZREMRANGEBYRANK A 0 0": "y|y z",
        "ZREMRANGEBYSCORE A 2 2": "x|y z",
        "ZREMRANGEBYLEX A - +": "|y z",
        "ZPOPMIN A": "y|y z",
        "ZPOPMAX A": "x|y z",
        "BZPOPMIN A 1": "y|y z",
        "BZPOPMAX A 1": "x|y z",
        "ZMPOP 2 A B MIN": "y|y z",
        "BZMPOP 1 2 A B MAX": "x|y z",
        "ZRANGESTORE B A 0 0": "x y|x",
        "ZUNIONSTORE B 2 A B": "x y|x y z",
        "ZINTERSTORE B 2 A B": "x y|y",
        "ZDIFFSTORE B 2 A B": "x y|x",
    },
    Fixture("GEOADD A 1 1 x 9 9 y; GEOADD B 5 5 z", "ZRANGE A 0 -1; ZRANGE B 0 -1", "x y|z"): {
        "GEOADD A 5 5 z": "x z y|z",
        "GEOSEARCHSTORE B A FROMMEMBER x BYRADIUS 1 km": "x y|x",
        "GEORADIUS A 9 9 1 km STORE B": "x y|y",
        "GEORADIUSBYMEMBER A x 1 km STORE B": "x y|x",
    },
    Fixture("RPUSH A x y; RPUSH B z", "LRANGE A 0 -1; LRANGE B 0 -1", "x y|z"): {
        "LPUSH A w": "w x y|z",
        "RPUSH A w": "x y w|z",
        "LPUSHX A w": "w x y|z",
        "RPUSHX A w": "x y w|z",
        "LINSERT A AFTER x w": "x w y|z",
        "LSET A 0 w": "w y|z",
        "LREM A 1 x": "y|z",
        "LTRIM A 1 -1": "y|z",
        "LPOP A": "y|z",
        "RPOP A": "x|z",
        "BLPOP A 1": "y|z",
        "BRPOP A B 1": "x|z",
        "LMPOP 2 A B LEFT": "y|z",
        "BLMPOP 1 2 A B RIGHT": "x|z",
        "LMOVE A B LEFT RIGHT": "y|z x",
        "BLMOVE A B LEFT LEFT 1": "y|x z",
        "RPOPLPUSH A B": "x|y z",
        "BRPOPLPUSH A B 1": "x|y z",
        "SORT A ALPHA DESC STORE B": "x y|y x",
    },
    Fixture("XADD A 1 f x; XADD A 2 f y", "XRANGE A - +", "1-0 f x 2-0 f y"): {
        "XADD A MAXLEN 2 3 f z": "2-0 f y 3-0 f z",
        "XTRIM A MAXLEN 1": "2-0 f y",
        "XDEL A 2": "1-0 f x",
        "XDELEX A IDS 1 1": "2-0 f y",
    },
    # The name, consumers, pending entries and last delivered id of each group.
    Fixture(
        "XADD A 1 f x; XADD A 2 f y; XGROUP CREATE A g 0; XREADGROUP GROUP g ann COUNT 1 STREAMS A >",
        "XINFO GROUPS A",
        "g 1 1 1-0",
    ): {
        "XGROUP CREATE A h 2": "g 1 1 1-0 h 0 0 2-0",
        "XGROUP CREATECONSUMER A g bob": "g 2 1 1-0",
        "XGROUP DELCONSUMER A g ann": "g 0 0 1-0",
        "XGROUP DESTROY A g": "",
        "XGROUP SETID A g 2": "g 1 1 2-0",
        "XSETID A 9; XGROUP SETID A g $": "g 1 1 9-0",
        "XREADGROUP GROUP g ann STREAMS A >": "g 1 2 2-0",
        "XACK A g 1": "g 1 0 1-0",
        "XACKDEL A g IDS 1 1": "g 1 0 1-0",
        "XCLAIM A g bob 0 1; XGROUP DELCONSUMER A g bob": "g 1 0 1-0",
        "XAUTOCLAIM A g bob 0 0; XGROUP DELCONSUMER A g bob": "g 1 0 1-0",
    },
    Fixture("PFADD A x y; PFADD B z", "PFCOUNT A; PFCOUNT B", "2|1"): {
        "PFADD A z": "3|1",
        "PFMERGE B A": "2|3",
    },
}
EXAMPLES: Final = tuple(Example(fixture, *row) for fixture, rows in _TABLE.items() for row in rows.items())


def commands_of(text: str, tag: str) -> list[Words]:
    """The commands of a text, for the keys of one hash tag."""
    values = _PLACEHOLDERS | {key: f"{{{tag}}}:{key}" for key in "AB"}
    return [[values.get(word, word) for word in command.split()] for command in text.split(";")]


def state_of(reads: Iterable[Call]) -> str:
    """The state that the reads of a fixture show."""
    return "|".join(" ".join(_words_of(read.reply)) for read in reads)


def _words_of(reply: object) -> list[str]:
    if isinstance(reply, dict):
        reply = [reply[name] for name in ("name", "consumers", "pending", "last-delivered-id")]
    if isinstance(reply, list):
        return [word for part in reply for word in _words_of(part)]
    if isinstance(reply, int) and reply > LONG_TTL_MS // 2:
        return ["long"]
    return [] if reply is None else [str(reply)]
