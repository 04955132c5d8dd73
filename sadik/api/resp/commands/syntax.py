"""The syntax of each command's arguments. COMMAND DOCS gives it to clients, which show it as hints.

Lower-case words stand for values, and other words are sent literally. ``[a]`` is optional, ``a | b`` is a
choice, and ``{a b}`` is a group. ``...`` after any of these means that it may be repeated.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final, NamedTuple

_EXPIRY: Final = "EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds"
_R: Final = "[R {replicas | LOCAL | EACH}]"
_W: Final = "[W {replicas | LOCAL | EACH}]"
_READ: Final = f"{_R} [PR primaries] [TIMEOUT_MS milliseconds]"
_WRITE: Final = f"{_W} [PW primaries] [TIMEOUT_MS milliseconds]"
_ONLY: Final = "[ONLY {NEW | KNOWN | UNCHANGED}]"
_MODE: Final = "[ASYNC | SYNC]"
_CONDITION: Final = "[NX | XX | GT | LT]"
_FIELDS: Final = "FIELDS numfields field..."
_LIMIT: Final = "[LIMIT {offset count}]"
_RESTORE: Final = "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"
_SORT: Final = f"[BY pattern] {_LIMIT} [GET pattern]... [ASC | DESC] [ALPHA]"
_WEIGHED: Final = "[WEIGHTS weight...] [AGGREGATE {SUM | MIN | MAX}]"
_UNIT: Final = "{M | KM | FT | MI}"
_NEAREST: Final = "[ASC | DESC] [COUNT count [ANY]]"
_DETAILS: Final = "[WITHCOORD] [WITHDIST] [WITHHASH]"
_RADIUS: Final = f"radius {_UNIT} {_NEAREST} {_DETAILS}"
_AREA: Final = (
    "{FROMMEMBER member | FROMLONLAT {longitude latitude}}"
    f" {{BYRADIUS radius {_UNIT} | BYBOX width height {_UNIT}}} {_NEAREST}"
)

SYNTAX: Final = {
    "acl": "",
    "acl|cat": "[category]",
    "acl|list": "",
    "acl|users": "",
    "acl|whoami": "",
    "append": "key value",
    "asking": "",
    "auth": "[username] password",
    "bgsave": "[SCHEDULE]",
    "bitcount": "key [start end [BYTE | BIT]]",
    "bitfield": (
        "key [GET {encoding offset} | {[OVERFLOW {WRAP | SAT | FAIL}]"
        " {SET {encoding offset value} | INCRBY {encoding offset increment}}}]..."
    ),
    "bitfield_ro": "key [GET {encoding offset}]...",
    "bitop": "{AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE} destkey key...",
    "bitpos": "key bit [start [end [BYTE | BIT]]]",
    "blmove": "source destination {LEFT | RIGHT} {LEFT | RIGHT} timeout",
    "blmpop": "timeout numkeys key... {LEFT | RIGHT} [COUNT count]",
    "blpop": "key... timeout",
    "brpop": "key... timeout",
    "brpoplpush": "source destination timeout",
    "bzmpop": "timeout numkeys key... {MIN | MAX} [COUNT count]",
    "bzpopmax": "key... timeout",
    "bzpopmin": "key... timeout",
    "client": "",
    "client|caching": "YES | NO",
    "client|getname": "",
    "client|getredir": "",
    "client|id": "",
    "client|info": "",
    "client|kill": (
        "ip:port | {ID client-id | TYPE {NORMAL | MASTER | SLAVE | REPLICA | PUBSUB} | USER username"
        " | ADDR ip:port | LADDR ip:port | SKIPME {YES | NO}}..."
    ),
    "client|list": "[TYPE {NORMAL | MASTER | REPLICA | PUBSUB} | ID client-id...]",
    "client|no-evict": "ON | OFF",
    "client|no-touch": "ON | OFF",
    "client|reply": "ON | OFF | SKIP",
    "client|setinfo": "LIB-NAME libname | LIB-VER libver",
    "client|setname": "connection-name",
    "client|tracking": "{ON | OFF} [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    "client|trackinginfo": "",
    "client|unblock": "client-id [TIMEOUT | ERROR]",
    "cluster": "",
    "cluster|countkeysinslot": "slot",
    "cluster|getkeysinslot": "slot count",
    "cluster|info": "",
    "cluster|keyslot": "name",
    "cluster|links": "",
    "cluster|myid": "",
    "cluster|myshardid": "",
    "cluster|nodes": "",
    "cluster|replicas": "node-id",
    "cluster|shards": "",
    "cluster|slaves": "node-id",
    "cluster|slots": "",
    "command": "",
    "command|count": "",
    "command|docs": "[command-name...]",
    "command|getkeys": "command arg...",
    "command|getkeysandflags": "command arg...",
    "command|info": "[command-name...]",
    "command|list": "[FILTERBY {MODULE module-name | ACLCAT category | PATTERN pattern}]",
    "config": "",
    "config|get": "pattern...",
    "config|resetstat": "",
    "config|rewrite": "",
    "config|set": "{parameter value}...",
    "copy": "source destination [DB destination-db] [REPLACE]",
    "dbsize": "",
    "decr": "key",
    "decrby": "key decrement",
    "del": "key...",
    "delex": "key [IFEQ value | IFNE value]",
    "discard": "",
    "dump": "key",
    "echo": "message",
    "eval": "script numkeys [key...] [arg...]",
    "eval_ro": "script numkeys [key...] [arg...]",
    "evalsha": "sha1 numkeys [key...] [arg...]",
    "evalsha_ro": "sha1 numkeys [key...] [arg...]",
    "exec": "",
    "exists": "key...",
    "expire": f"key seconds {_CONDITION}",
    "expireat": f"key unix-time-seconds {_CONDITION}",
    "expiretime": "key",
    "flushall": _MODE,
    "flushdb": _MODE,
    "function": "",
    "function|flush": _MODE,
    "geoadd": "key [NX | XX] [CH] {longitude latitude member}...",
    "geodist": f"key member1 member2 [{_UNIT}]",
    "geohash": "key [member...]",
    "geopos": "key [member...]",
    "georadius": f"key longitude latitude {_RADIUS} [STORE key | STOREDIST key]",
    "georadius_ro": f"key longitude latitude {_RADIUS}",
    "georadiusbymember": f"key member {_RADIUS} [STORE key | STOREDIST key]",
    "georadiusbymember_ro": f"key member {_RADIUS}",
    "geosearch": f"key {_AREA} {_DETAILS}",
    "geosearchstore": f"destination source {_AREA} [STOREDIST]",
    "get": "key",
    "getbit": "key offset",
    "getdel": "key",
    "getex": f"key [{_EXPIRY} | PERSIST]",
    "getrange": "key start end",
    "getset": "key value",
    "hdel": "key field...",
    "hello": "[protover [AUTH {username password}] [SETNAME clientname]]",
    "hexists": "key field",
    "hexpire": f"key seconds {_CONDITION} {_FIELDS}",
    "hexpireat": f"key unix-time-seconds {_CONDITION} {_FIELDS}",
    "hexpiretime": f"key {_FIELDS}",
    "hget": "key field",
    "hgetall": "key",
    "hgetdel": f"key {_FIELDS}",
    "hgetex": f"key [{_EXPIRY} | PERSIST] {_FIELDS}",
    "hincrby": "key field increment",
    "hincrbyfloat": "key field increment",
    "hkeys": "key",
    "hlen": "key",
    "hmget": "key field...",
    "hmset": "key {field value}...",
    "hpersist": f"key {_FIELDS}",
    "hpexpire": f"key milliseconds {_CONDITION} {_FIELDS}",
    "hpexpireat": f"key unix-time-milliseconds {_CONDITION} {_FIELDS}",
    "hpexpiretime": f"key {_FIELDS}",
    "hpttl": f"key {_FIELDS}",
    "hrandfield": "key [count [WITHVALUES]]",
    "hscan": "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
    "hset": "key {field value}...",
    "hsetex": f"key [FNX | FXX] [{_EXPIRY} | KEEPTTL] FIELDS numfields {{field value}}...",
    "hsetnx": "key field value",
    "hstrlen": "key field",
    "httl": f"key {_FIELDS}",
    "hvals": "key",
    "incr": "key",
    "incrby": "key increment",
    "incrbyfloat": "key increment",
    "info": "[section...]",
    "keys": "pattern",
    "lastsave": "",
    "latency": "",
    "latency|histogram": "[command...]",
    "latency|history": "event",
    "latency|latest": "",
    "latency|reset": "[event...]",
    "lcs": "key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
    "lindex": "key index",
    "linsert": "key {BEFORE | AFTER} pivot element",
    "llen": "key",
    "lmove": "source destination {LEFT | RIGHT} {LEFT | RIGHT}",
    "lmpop": "numkeys key... {LEFT | RIGHT} [COUNT count]",
    "lpop": "key [count]",
    "lpos": "key element [RANK rank] [COUNT count] [MAXLEN length]",
    "lpush": "key element...",
    "lpushx": "key element...",
    "lrange": "key start stop",
    "lrem": "key count element",
    "lset": "key index element",
    "ltrim": "key start stop",
    "memory": "",
    "memory|usage": "key [SAMPLES count]",
    "mget": "key...",
    "monitor": "",
    "move": "key db",
    "mset": "{key value}...",
    "msetnx": "{key value}...",
    "multi": "",
    "object": "",
    "object|encoding": "key",
    "object|freq": "key",
    "object|idletime": "key",
    "object|refcount": "key",
    "persist": "key",
    "pexpire": f"key milliseconds {_CONDITION}",
    "pexpireat": f"key unix-time-milliseconds {_CONDITION}",
    "pexpiretime": "key",
    "pfadd": "key [element...]",
    "pfcount": "key...",
    "pfmerge": "destkey [sourcekey...]",
    "ping": "[message]",
    "psetex": "key milliseconds value",
    "psubscribe": "pattern...",
    "pttl": "key",
    "publish": "channel message",
    "pubsub": "",
    "pubsub|channels": "[pattern]",
    "pubsub|numpat": "",
    "pubsub|numsub": "[channel...]",
    "pubsub|patterns": "",
    "pubsub|shardchannels": "[pattern]",
    "pubsub|shardnumsub": "[shardchannel...]",
    "punsubscribe": "[pattern...]",
    "quit": "",
    "randomkey": "",
    "readonly": "",
    "readwrite": "",
    "rename": "key newkey",
    "renamenx": "key newkey",
    "reset": "",
    "restore": _RESTORE,
    "restore-asking": _RESTORE,
    "role": "",
    "rpop": "key [count]",
    "rpoplpush": "source destination",
    "rpush": "key element...",
    "rpushx": "key element...",
    "sadd": "key member...",
    "sadik.bucket": "",
    "sadik.bucket|get": "",
    "sadik.bucket|set": "changes",
    "sadik.copy": "source destination [NX]",
    "sadik.del": f"key context {_WRITE} {_ONLY}",
    "sadik.exec": "key transaction",
    "sadik.explain": "key",
    "sadik.get": f"key {_READ} [RESOLVE]",
    "sadik.guard": "key {TAKE | RETURN [id]}",
    "sadik.layout": "[tag]",
    "sadik.place": "key {position element}...",
    "sadik.pop": "key {LEFT | RIGHT} count",
    "sadik.put": f"key context value {_WRITE} [TTL_MS milliseconds] {_ONLY}",
    "sadik.quorum": f"{_R} {_W} [PR primaries] [PW primaries]",
    "sadik.use": "bucket",
    "sadik.xplace": "key {name entry}...",
    "save": "",
    "scan": "cursor [MATCH pattern] [COUNT count] [TYPE type]",
    "scard": "key",
    "script": "",
    "script|exists": "sha1...",
    "script|flush": _MODE,
    "script|kill": "",
    "script|load": "script",
    "script|show": "sha1",
    "sdiff": "key...",
    "sdiffstore": "destination key...",
    "select": "index",
    "sentinel": "",
    "sentinel|ckquorum": "master-name",
    "sentinel|get-master-addr-by-name": "master-name",
    "sentinel|master": "master-name",
    "sentinel|masters": "",
    "sentinel|myid": "",
    "sentinel|replicas": "master-name",
    "sentinel|sentinels": "master-name",
    "sentinel|slaves": "master-name",
    "set": f"key value [NX | XX | IFEQ old | IFNE old] [GET] [{_EXPIRY} | KEEPTTL]",
    "setbit": "key offset bit",
    "setex": "key seconds value",
    "setnx": "key value",
    "setrange": "key offset value",
    "sinter": "key...",
    "sintercard": "numkeys key... [LIMIT limit]",
    "sinterstore": "destination key...",
    "sismember": "key member",
    "slowlog": "",
    "slowlog|get": "[count]",
    "slowlog|len": "",
    "slowlog|reset": "",
    "smembers": "key",
    "smismember": "key member...",
    "smove": "source destination member",
    "sort": f"key {_SORT} [STORE destination]",
    "sort_ro": f"key {_SORT}",
    "spop": "key [count]",
    "spublish": "shardchannel message",
    "srandmember": "key [count]",
    "srem": "key member...",
    "sscan": "key cursor [MATCH pattern] [COUNT count]",
    "ssubscribe": "shardchannel...",
    "strlen": "key",
    "subscribe": "channel...",
    "substr": "key start end",
    "sunion": "key...",
    "sunionstore": "destination key...",
    "sunsubscribe": "[shardchannel...]",
    "time": "",
    "touch": "key...",
    "ttl": "key",
    "type": "key",
    "unlink": "key...",
    "unsubscribe": "[channel...]",
    "unwatch": "",
    "wait": "numreplicas timeout",
    "watch": "key...",
    "xack": "key group id...",
    "xackdel": "key group [KEEPREF | DELREF | ACKED] IDS numids id...",
    "xadd": "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [{MAXLEN | MINID} threshold [LIMIT count]] "
    "id {field value}...",
    "xautoclaim": "key group consumer min-idle-time start [COUNT count] [JUSTID]",
    "xclaim": (
        "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count]"
        " [FORCE] [JUSTID] [LASTID lastid]"
    ),
    "xdel": "key id...",
    "xdelex": "key [KEEPREF | DELREF | ACKED] IDS numids id...",
    "xgroup": "",
    "xgroup|create": "key group id [MKSTREAM] [ENTRIESREAD entries-read]",
    "xgroup|createconsumer": "key group consumer",
    "xgroup|delconsumer": "key group consumer",
    "xgroup|destroy": "key group",
    "xgroup|setid": "key group id [ENTRIESREAD entries-read]",
    "xinfo": "",
    "xinfo|consumers": "key group",
    "xinfo|groups": "key",
    "xinfo|stream": "key [FULL [COUNT count]]",
    "xlen": "key",
    "xpending": "key group [[IDLE min-idle-time] start end count [consumer]]",
    "xrange": "key start end [COUNT count]",
    "xread": "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
    "xreadgroup": "GROUP {group consumer} [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key... id...",
    "xrevrange": "key end start [COUNT count]",
    "xsetid": "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
    "xtrim": "key {MAXLEN | MINID} threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
    "zadd": "key [NX | XX] [GT | LT] [CH] [INCR] {score member}...",
    "zcard": "key",
    "zcount": "key min max",
    "zdiff": "numkeys key... [WITHSCORES]",
    "zdiffstore": "destination numkeys key...",
    "zincrby": "key increment member",
    "zinter": f"numkeys key... {_WEIGHED} [WITHSCORES]",
    "zintercard": "numkeys key... [LIMIT limit]",
    "zinterstore": f"destination numkeys key... {_WEIGHED}",
    "zlexcount": "key min max",
    "zmpop": "numkeys key... {MIN | MAX} [COUNT count]",
    "zmscore": "key member...",
    "zpopmax": "key [count]",
    "zpopmin": "key [count]",
    "zrandmember": "key [count [WITHSCORES]]",
    "zrange": f"key start stop [BYSCORE | BYLEX] [REV] {_LIMIT} [WITHSCORES]",
    "zrangebylex": f"key min max {_LIMIT}",
    "zrangebyscore": f"key min max [WITHSCORES] {_LIMIT}",
    "zrangestore": f"destination source min max [BYSCORE | BYLEX] [REV] {_LIMIT}",
    "zrank": "key member [WITHSCORE]",
    "zrem": "key member...",
    "zremrangebylex": "key min max",
    "zremrangebyrank": "key start stop",
    "zremrangebyscore": "key min max",
    "zrevrange": "key start stop [WITHSCORES]",
    "zrevrangebylex": f"key max min {_LIMIT}",
    "zrevrangebyscore": f"key max min [WITHSCORES] {_LIMIT}",
    "zrevrank": "key member [WITHSCORE]",
    "zscan": "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
    "zscore": "key member",
    "zunion": f"numkeys key... {_WEIGHED} [WITHSCORES]",
    "zunionstore": f"destination numkeys key... {_WEIGHED}",
}
"""The arguments of each command. HELP of a container has none."""

_PER_KEY: Final = "O(N) in the number of keys"
_PER_BYTE: Final = "O(N) in the length of the value"
_PER_ELEMENT: Final = "O(N) in the number of elements"
_PER_BUCKET_KEY: Final = "O(N) in the keys of the bucket"
_PER_PLACE: Final = "O(N) in the number of members in and around the area"
_PER_CLIENT: Final = "O(N) in the number of connections"

_COMPLEXITY: Final = {
    **dict.fromkeys(("del", "exists", "mget", "mset", "msetnx", "touch", "unlink"), _PER_KEY),
    **dict.fromkeys(("append", "getrange", "setbit", "setrange", "substr"), _PER_BYTE),
    **dict.fromkeys(("bitcount", "bitfield", "bitpos"), _PER_BYTE),
    "bitop": "O(N) in the length of the values",
    "client|kill": _PER_CLIENT,
    "client|list": _PER_CLIENT,
    **dict.fromkeys(("hgetall", "hkeys", "hvals", "smembers", "sscan", "hscan"), _PER_ELEMENT),
    **dict.fromkeys(("sinter", "sintercard", "sinterstore", "sunion", "sunionstore"), _PER_ELEMENT),
    **dict.fromkeys(("sdiff", "sdiffstore"), _PER_ELEMENT),
    **dict.fromkeys(("linsert", "lpos", "lrange", "lrem", "ltrim"), _PER_ELEMENT),
    "exec": "Depends on the queued commands",
    **{name: _PER_PLACE for name in SYNTAX if name.startswith(("georadius", "geosearch"))},
    "keys": _PER_BUCKET_KEY,
    "lcs": "O(N*M) in the lengths of the values",
    "publish": "O(N+M) in the subscribers of the channel and all patterns",
    "pubsub|channels": "O(N) in the number of channels",
    "scan": "O(1) per call, " + _PER_BUCKET_KEY + " for a full iteration",
}
"""The complexity of the commands that are not O(1)."""

_INTEGERS: Final = frozenset(
    {
        *("bit", "client-id", "count", "numfields", "cursor", "destination-db", "end", "increment", "index"),
        *("milliseconds", "numkeys", "numreplicas", "offset", "primaries", "protover", "replicas", "seconds"),
        *("start", "timeout"),
    }
)
_KEYS: Final = frozenset({"key", "newkey", "destkey", "source", "sourcekey", "destination"})
_TIMES: Final = frozenset({"unix-time-seconds", "unix-time-milliseconds"})
_WORDS: Final = re.compile(r"\[|\]|\{|\}|\||\.\.\.|[^][{}|. ]+(?:\.[^][{}|. ]+)*")


class Argument(NamedTuple):
    """An argument in the terms of COMMAND DOCS.

    Attributes:
        kind: ``string``, ``integer``, ``key``, ``pattern``, ``unix-time``, ``pure-token``, ``oneof`` (of
            ``parts``) or ``block`` (all ``parts``).
        token: Word that comes before the value.
    """

    name: str
    kind: str
    token: str = ""
    optional: bool = False
    multiple: bool = False
    parts: tuple[Argument, ...] = ()

    def counts(self) -> int:
        """The least number of words that the argument takes."""
        if self.optional:
            return 0
        own = [part.counts() for part in self.parts]
        inner = {"oneof": min(own, default=0), "block": sum(own), "pure-token": 0}.get(self.kind, 1)
        return inner + bool(self.token)


def complexity(name: str) -> str:
    """The time complexity of a command, as text."""
    return _COMPLEXITY.get(name, "O(1)")


@cache
def arguments(name: str) -> tuple[Argument, ...]:
    """The arguments of a command."""
    words = _WORDS.findall(SYNTAX.get(name, ""))
    parsed = _choice(words)
    assert not words, f"the syntax of {name} has unparsed words: {words}"
    return parsed


def _choice(words: list[str]) -> tuple[Argument, ...]:
    """Parse arguments up to the end or a closing bracket. Alternatives become a ``oneof``."""
    branches = [_sequence(words)]
    while words and words[0] == "|":
        words.pop(0)
        branches.append(_sequence(words))
    if len(branches) == 1:
        return branches[0]
    parts = tuple(_as_block(branch) for branch in branches)
    return (_group("oneof", parts),)


def _sequence(words: list[str]) -> tuple[Argument, ...]:
    parsed: list[Argument] = []
    while words and words[0] not in ("]", "}", "|"):
        word = words.pop(0)
        if word in ("[", "{"):
            argument = _as_block(_choice(words))
            words.pop(0)
            argument = argument._replace(optional=argument.optional or word == "[")
        elif word.upper() == word:
            argument = Argument(word.lower(), "pure-token", word)
            if words and (words[0] == "{" or words[0].islower()):
                argument = _next(words)._replace(token=word)
        else:
            argument = Argument(word, _kind(word))
        if words and words[0] == "...":
            words.pop(0)
            argument = argument._replace(multiple=True)
        parsed.append(argument)
    return tuple(parsed)


def _next(words: list[str]) -> Argument:
    """The value or the group in braces that comes next."""
    word = words.pop(0)
    if word != "{":
        return Argument(word, _kind(word))
    group = _as_block(_choice(words))
    words.pop(0)
    return group


def _as_block(arguments: tuple[Argument, ...]) -> Argument:
    return arguments[0] if len(arguments) == 1 else _group("block", arguments)


def _group(kind: str, parts: tuple[Argument, ...]) -> Argument:
    name = ("-or-" if kind == "oneof" else "-").join(part.name for part in parts)
    return Argument(name if len(parts) < 3 else "options", kind, parts=parts)


def _kind(word: str) -> str:
    if word in _KEYS:
        return "key"
    if word == "pattern":
        return word
    if word in _TIMES:
        return "unix-time"
    return "integer" if word in _INTEGERS else "string"
