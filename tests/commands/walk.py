"""Random commands of all types, and a comparison of their replies from Redis and from Sadik.

No reply depends on chance or on the clock: random picks take all elements, stream ids are explicit, and no
key is about to expire. A command that may block follows a push.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.api.resp_harness import Redis, encode_words
from tests.commands.nodes import Nodes, parse, serving, unwrapped, wrapped
from tests.node.cluster import run

DISTANT_FUTURE_S = 9_000_000_000
"""A Unix time in the 23rd century."""

FORMS = {
    "string": """
        GET K | GET K | SET K V | SET K V | SET K V (NX|XX) (GET|) | SET K V (KEEPTTL|EX 90000|EXAT AT)
        SETNX K V | SETEX K 90000 V | PSETEX K 90000000 V | GETSET K V | GETDEL K | GETEX K (PERSIST|EXAT AT|)
        MGET K ANY | MSET K V K V | MSETNX K V K V | STRLEN K | APPEND K V | SETRANGE K N V
        (GETRANGE|SUBSTR) K N I | SETBIT K N (0|1) | GETBIT K N | BITCOUNT K | BITPOS K (0|1)
        BITOP (AND|OR|XOR) K K K | BITFIELD K INCRBY u4 N I GET i8 0 | BITFIELD_RO K GET u8 N
    """,
    "counter": """
        INCR K | INCR K | DECR K | INCRBY K I | DECRBY K I | INCRBYFLOAT K F | GET K | SET K I
    """,
    "hash": """
        HSET K M V | HSET K M I M V | HMSET K M V | HSETNX K M V | HINCRBY K M I | HINCRBYFLOAT K M F
        HGET K M | HMGET K M M | HEXISTS K M | HSTRLEN K M | HDEL K M | HDEL K (M M|a b c d) | HGETALL K
        HKEYS K | HVALS K | HLEN K | HRANDFIELD K 99
    """,
    "set": """
        SADD K M | SADD K M M M | SADD K M M | SREM K M | SREM K (M M|a b c d) | SISMEMBER K M
        SMISMEMBER K M M | SMEMBERS K | SCARD K | SRANDMEMBER K 99 | SPOP K 99 | SMOVE K K M
        (SINTER|SUNION|SDIFF) K K
        (SINTERSTORE|SUNIONSTORE|SDIFFSTORE) K K K | SINTERCARD 2 K K | SORT_RO K ALPHA
    """,
    "zset": """
        ZADD K F M | ZADD K F M F M F M | ZADD K F M F M | ZADD K (NX|XX|GT|LT) (CH|) F M F M
        ZADD K (NX|XX|GT|) INCR F M | ZINCRBY K F M | ZREM K M | ZREM K (M M|a b c d) | ZSCORE K M
        ZMSCORE K M M
        ZCARD K | ZCOUNT K LOW HIGH | (ZRANK|ZREVRANK) K M | (ZRANGE|ZREVRANGE) K I I (WITHSCORES|)
        ZRANGEBYSCORE K LOW HIGH (LIMIT N N|WITHSCORES) | ZREVRANGEBYSCORE K HIGH LOW | ZRANGESTORE K K I I
        (ZLEXCOUNT|ZRANGEBYLEX|ZREMRANGEBYLEX) K - + | ZREVRANGEBYLEX K + - | ZREMRANGEBYRANK K I I
        ZREMRANGEBYSCORE K LOW HIGH | (ZPOPMIN|ZPOPMAX) K (2|) | ZMPOP 2 K K (MIN|MAX) (COUNT 2|)
        ZRANDMEMBER K 99 | (ZUNION|ZINTER|ZDIFF) 2 K K WITHSCORES | ZINTERCARD 2 K K | ZDIFFSTORE K 2 K K
        (ZUNIONSTORE|ZINTERSTORE) K 2 K K (WEIGHTS 2 3|AGGREGATE MAX|)
        ZADD K F M ; (BZPOPMIN|BZPOPMAX) SAME 1 | ZADD K F M ; BZMPOP 1 1 SAME (MIN|MAX)
    """,
    "list": """
        (LPUSH|RPUSH) K M | (LPUSH|RPUSH) K M M M | RPUSH K M M | (LPUSHX|RPUSHX) K M | (LPOP|RPOP) K
        (LPOP|RPOP) K N | LLEN K | LRANGE K I I | LINDEX K I | LPOS K M (RANK -1|COUNT 0|) | LSET K I M
        LINSERT K (BEFORE|AFTER) M M | LREM K I M | LTRIM K I I | LMOVE K K (LEFT|RIGHT) (LEFT|RIGHT)
        RPOPLPUSH K K | LMPOP 2 K K (LEFT|RIGHT) (COUNT 2|) | SORT K ALPHA (DESC|) (STORE K|)
        RPUSH K M ; (BLPOP|BRPOP) SAME 1 | RPUSH K M ; BLMPOP 1 1 SAME (LEFT|RIGHT) (COUNT 2|)
        RPUSH K M ; BLMOVE SAME K LEFT RIGHT 1 | RPUSH K M ; BRPOPLPUSH SAME K 1
    """,
    "stream": """
        XADD K NEW M V | XADD K NEW M V M V | XADD K (NOMKSTREAM|MAXLEN N|MINID ID) NEW M V | XADD K ID M V
        XLEN K | XRANGE K (-|ID) (+|ID) (COUNT 2|) | XREVRANGE K (+|ID) - (COUNT 2|) | XDEL K ID ID
        XTRIM K (MAXLEN N|MINID ID) | XREAD (COUNT 2|) STREAMS K OTHER (0|ID) ID
    """,
    "sketch": "PFADD K M | PFADD K M M M | PFCOUNT K | PFCOUNT K K | PFMERGE K K",
}
"""Command templates by key type. One of the choices in parentheses is picked, and ``;`` separates two
commands. ``Walk._word`` fills in the placeholders."""

NEWER_FORMS = {
    "fields": """
        HSET K M (V|I) | HSETNX K M V | HINCRBY K M I | HINCRBY K M I | HINCRBYFLOAT K M F | HDEL K M
        HEXPIREAT K AT (NX|XX|GT|LT|) FIELDS 2 M M | HEXPIREAT K AT FIELDS (1 M|4 a b c d)
        (HEXPIRE|HPEXPIRE|HPEXPIREAT) K 0 (NX|XX|GT|LT|) FIELDS 1 M | HPERSIST K FIELDS 2 M M
        HSETEX K (FNX|FXX|) (EXAT AT|KEEPTTL|PXAT 1|) FIELDS (1 M I|2 M V M I) | HSETEX K EXAT AT FIELDS 1 M I
        HGETEX K (EXAT AT|PERSIST|PXAT 1|) FIELDS 2 M M | HGETDEL K FIELDS 2 M M | HMGET K M M | HEXISTS K M
        (HEXPIRETIME|HPEXPIRETIME|HTTL|HPTTL) K FIELDS 4 a b c d | HGETALL K | HLEN K | HRANDFIELD K 99
    """,
}
"""Forms that need Redis 8."""
_ALL_FORMS = FORMS | NEWER_FORMS

FOR_ALL_TYPES = """
    DEL K | (DEL|UNLINK) K ANY | EXISTS K | (EXISTS|TOUCH) K ANY | TYPE K | (RENAME|RENAMENX) K K
    COPY K K (REPLACE|) | EXPIREAT K AT (NX|XX|GT|LT|) | (EXPIRE K 90000|PEXPIRE K 90000000) (NX|XX|)
    (EXPIRE|PEXPIREAT) K -1 | PERSIST K | (TTL|PTTL|EXPIRETIME|PEXPIRETIME) K
"""

FIRST_AND_LAST = {
    "string": ("SET K V", "GETDEL K"),
    "counter": ("INCR K", "GETDEL K"),
    "hash": ("HSET K M V", "HDEL K a b c d"),
    "fields": ("HSETEX K EXAT AT FIELDS 2 M I M V", "HEXPIRE K 0 FIELDS 4 a b c d"),
    "set": ("SADD K M M", "SREM K a b c d"),
    "zset": ("ZADD K F M F M", "ZREM K a b c d"),
    "list": ("RPUSH K M M", "LPOP K 99"),
    "stream": ("XADD K NEW M V", "XTRIM K MAXLEN 0"),
    "sketch": ("PFADD K M", "PEXPIRE K -1"),
}
"""For each type, a template that creates a key and one that empties it."""

CONTENTS = {
    "string": "GET K",
    "counter": "GET K",
    "hash": "HGETALL K",
    "fields": "HEXPIRETIME K FIELDS 4 a b c d",
    "set": "SMEMBERS K",
    "zset": "ZRANGE K 0 -1 WITHSCORES",
    "list": "LRANGE K 0 -1",
    "stream": "XRANGE K - +",
    "sketch": "PFCOUNT K",
}

_UNORDERED = {"HKEYS", "HVALS", "HRANDFIELD", "ZRANDMEMBER"}
_UNORDERED |= {"SMEMBERS", "SRANDMEMBER", "SPOP", "SINTER", "SUNION", "SDIFF"}

MAY_WAIT = {"BLPOP", "BRPOP", "BLMPOP", "BLMOVE", "BRPOPLPUSH", "BZPOPMIN", "BZPOPMAX", "BZMPOP"}

Command = list[str]
SHOWN = 12
"""How many commands a failure report shows before the wrong reply."""


def forms_in(text: str) -> list[str]:
    return re.split(r" \| |\s*\n\s*", text.strip())


class Walk:
    """Commands on two keys for each of some types. Now and then a command takes a key of another type.

    Attributes:
        keys: All keys. They begin with ``prefix``.
    """

    def __init__(self, rng: random.Random, types: list[str], prefix: str) -> None:
        self._rng = rng
        self._keys = {kind: [f"{prefix}{kind}{number}" for number in (1, 2)] for kind in types}
        self.keys = [key for keys in self._keys.values() for key in keys]
        # The bytes of a HyperLogLog may differ from those in Redis, so no other command reads them.
        self._mixable = [key for kind in types if kind != "sketch" for key in self._keys[kind]]
        self._last_key = self._next_key = ""
        self._last_ms = 1

    def block(self) -> list[Command]:
        """A few commands, most of them of one type."""
        rng, commands = self._rng, []
        kind = rng.choice(list(self._keys))
        for _ in range(rng.randint(1, 6)):
            if rng.random() < 0.2:
                kind = rng.choice(list(self._keys))
            commands += self._drawn(FOR_ALL_TYPES if rng.random() < 0.2 else _ALL_FORMS[kind], kind)
        return commands

    def fill(self) -> list[Command]:
        """Commands after which most keys exist."""
        return self._for_each_key(lambda kind: FIRST_AND_LAST[kind][0])

    def empty(self) -> list[Command]:
        """Commands that take all elements from about half of the keys, without a DEL."""
        return self._for_each_key(lambda kind: FIRST_AND_LAST[kind][1] + " | TYPE K")

    def touch(self) -> list[Command]:
        """One command for each key, because only the first access finds a replica that is not repaired
        yet."""
        return self._for_each_key(lambda kind: self._rng.choice([FOR_ALL_TYPES, _ALL_FORMS[kind]]))

    def _for_each_key(self, forms_of: Callable[[str], str]) -> list[Command]:
        return [
            words
            for kind, keys in self._keys.items()
            for key in keys
            for words in self._drawn(forms_of(kind), kind, key)
        ]

    def _drawn(self, forms: str, kind: str, first_key: str = "") -> list[Command]:
        """Pick one of the templates, and fill it in."""
        form = self._rng.choice(forms_in(forms))
        form = re.sub(r"\((.*?)\)", lambda found: self._rng.choice(found[1].split("|")), form)
        self._next_key = first_key
        return [[self._word(word, kind) for word in part.split()] for part in form.split(";")]

    def contents(self) -> list[Command]:
        """Commands that read the whole contents of every key."""
        return [
            [key if word == "K" else word for word in form.split()]
            for kind, keys in self._keys.items()
            for key in keys
            for form in (CONTENTS[kind], "TYPE K", "EXPIRETIME K")
        ]

    def _word(self, word: str, kind: str) -> str:
        rng = self._rng
        match word:
            case "K" | "ANY":
                is_any = kind != "sketch" and (word == "ANY" or rng.random() < 0.04)
                self._last_key = self._next_key or rng.choice(self._mixable if is_any else self._keys[kind])
                self._next_key = ""
                return self._last_key
            case "SAME":
                return self._last_key
            case "OTHER":
                return rng.choice([key for key in self._keys[kind] if key != self._last_key])
            case "M":
                return rng.choice("abcd")
            case "V":
                return rng.choice(["", "x", "text", "7", "-12", "\x00\xff\r\n"])
            case "N":
                return str(rng.randint(0, 3))
            case "I":
                return str(rng.randint(-4, 4))
            case "F":
                return f"{rng.randint(-6, 6) / 2:g}"
            case "LOW":
                return rng.choice(["-inf", "-1", "(0", "1.5"])
            case "HIGH":
                return rng.choice(["+inf", "2", "(1", "-0.5"])
            case "AT":
                return str(DISTANT_FUTURE_S + rng.randint(0, 9))
            case "NEW":
                self._last_ms += rng.randint(0, 1)
                return f"{self._last_ms}-*"
            case "ID":
                return f"{max(1, self._last_ms - rng.randint(0, 4))}-{rng.randint(0, 1)}"
        return word


def comparable(command: Command, reply: Any) -> Any:
    """Normalize a reply by removing what may differ: the order in sets and hashes, and the clock."""
    name = command[0]
    if isinstance(reply, list) and name in _UNORDERED:
        return sorted(reply)
    if isinstance(reply, list) and name == "HGETALL":
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    if isinstance(reply, list) and name in ("HTTL", "HPTTL"):
        return [min(ttl, 1) for ttl in reply]
    if isinstance(reply, int) and reply > 0:
        earliest_fixed = {"EXPIRETIME": DISTANT_FUTURE_S, "PEXPIRETIME": 1000 * DISTANT_FUTURE_S}.get(name, 0)
        if name in ("TTL", "PTTL") or reply < earliest_fixed:
            return "some time"
    return reply


@dataclass
class Block:
    commands: list[Command]
    keys: list[str]
    expected: list[Any]


Parts = list[list[Block]]
"""The blocks of a walk: on a healthy cluster, while a node is cut off, after its return, and a final read."""


def planned(redis: Redis, rng: random.Random, types: list[str], prefix: str, way: str, length: int) -> Parts:
    """A walk with ``length`` random blocks in each part, and Redis' replies.

    The replies are recorded beforehand, because virtual time has no sockets.
    """
    walk = Walk(rng, types, prefix)
    redis("FLUSHALL")

    def recorded(commands: list[Command]) -> Block:
        keys = list(dict.fromkeys(word for words in commands for word in words if word in walk.keys))
        # Redis 7.0 refuses these in a script. Sadik runs them there as in a transaction.
        its_way = "multi" if way == "eval" and any(words[0] in MAY_WAIT for words in commands) else way
        replies = redis.pipeline([encode_words(words) for words in wrapped(its_way, commands, keys)])
        return Block(
            commands, keys, unwrapped(its_way, [parse(reply)[0] for reply in replies], len(commands))
        )

    def blocks() -> list[Block]:
        return [recorded(walk.block()) for _ in range(length)]

    return [
        [recorded(walk.fill()), *blocks()],
        [*blocks(), recorded(walk.empty())],
        [recorded(walk.touch()), *blocks()],
        [recorded(walk.contents())],
    ]


class Walker:
    """Sends blocks to nodes, and compares the replies."""

    def __init__(self, nodes: Nodes, way: str, rng: random.Random) -> None:
        self._callers = {name: nodes.caller(name) for name in nodes.names}
        self._way = way
        self._rng = rng
        self.done: list[tuple[Command, str]] = []
        self.difference = ""

    async def go(self, blocks: list[Block], names: list[str], state: str) -> None:
        """Send each block to a random node of ``names``. Stop after a wrong reply."""
        for block in blocks:
            if self.difference:
                return
            name = self._rng.choice(names)
            replies = await self._callers[name].run(self._way, block.commands, block.keys)
            for index, (words, reply) in enumerate(zip(block.commands, replies, strict=True)):
                self.done.append(
                    (words, f"{name}, {state}, {index + 1} of {len(replies)}: {words} -> {reply!r}")
                )
                if comparable(words, reply) != comparable(words, block.expected[index]):
                    keys = set(words) & set(block.keys)
                    lines = [line for command, line in self.done if keys & set(command)][-SHOWN:]
                    self.difference = "\n".join([*lines, f"but Redis: {block.expected[index]!r}"])
                    return


async def first_difference(nodes: Nodes, parts: Parts, way: str, rng: random.Random, behind: str) -> str:
    """Run a walk. If ``behind`` names a node, that node misses the second part."""
    before, meanwhile, after, final_read = parts
    walker, names = Walker(nodes, way, rng), nodes.names
    await walker.go(before, names, "healthy")
    if behind:
        # A write still in flight would be lost, and its replica could form a quorum with a fallback.
        await nodes.pass_s(0.01)
        await nodes.cut_off(behind)
        await walker.go(meanwhile, [name for name in names if name != behind], f"{behind} is cut off")
        await nodes.heal_behind(behind)
        await walker.go(after, [behind], "behind")
    else:
        await walker.go(meanwhile + after, names, "healthy")
    await walker.go(final_read, names, "at the end")
    await nodes.rest()
    return walker.difference


def differences(redis: Redis, count: int, state: str, bucket: str, way: str, seed: int) -> list[str]:
    """Run four walks on one cluster. Each has two types, so that all types are covered."""
    rng = random.Random(f"{count}/{state}/{bucket}/{way}/{seed}")
    types = rng.sample(list(FORMS), len(FORMS))
    walks, length = [], 4 + 8 * (seed % 4)
    for number in range(len(types) // 2):
        # Keys need no tag where every node holds all of them.
        has_tag = bucket == "exact" or count > 3 or number % 2 == 0
        prefix = f"{{{seed}.{number}}}" if has_tag else f"{number}:"
        walks.append(planned(redis, rng, types[2 * number : 2 * number + 2], prefix, way, length))

    async def scenario() -> list[str]:
        found = []
        async with serving(count, bucket, seed + 1) as nodes:
            if seed % 2:
                nodes.jitter(seed)
            for number, parts in enumerate(walks):
                behind = nodes.names[(seed + number) % count] if state == "behind" else ""
                found.append(await first_difference(nodes, parts, way, rng, behind))
        return [difference for difference in found if difference]

    return run(scenario())
