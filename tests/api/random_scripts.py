"""Small random Lua scripts that call library functions and commands, with mostly valid arguments."""

from __future__ import annotations

import random

FUNCTIONS = """
tostring V|tonumber T|tonumber T I|type V|select I V V|unpack L|unpack L I I|rawget L I|next L|rawequal V V
assert V V|string.len T|string.sub T I|string.sub T I I|string.upper T|string.lower T|string.rep T I
string.reverse T|string.byte T|string.byte T I I|string.char I I|string.find T P|string.find T P I
string.match T P|string.gsub T P T|string.gsub T P T I|string.format F V|string.format F V V|table.concat L
table.concat L T I I|table.maxn L|table.insert L V|table.insert L I V|table.remove L|table.sort L
math.floor N|math.ceil N|math.abs N|math.max N N|math.min N N|math.fmod N N|math.modf N|math.frexp N
math.ldexp N I|bit.band N N|bit.bor N N N|bit.bxor N N|bit.bnot N|bit.lshift N I|bit.rshift N I
bit.arshift N I|bit.rol N I|bit.ror N I|bit.bswap N|bit.tohex N|bit.tohex N I|bit.tobit N|cjson.encode V
cjson.encode L|cjson.decode J|cmsgpack.pack V V|cmsgpack.unpack B|struct.pack S V V|struct.unpack S T
struct.unpack S T I|struct.size S|redis.sha1hex T|redis.error_reply T|redis.status_reply T|pcall error V
pcall cjson.encode V|loadstring T|error T|error T I
"""
"""Functions with letters for their arguments."""
COMMANDS = """
get K|set K T|set K T 'nx'|set K N 'xx' 'get'|setnx K T|getset K T|getdel K|mget K K|mset K T K N|strlen K
append K T|setrange K 2 T|getrange K I I|incr K|incrby K N|incrbyfloat K 2|del K|del K K|exists K K|type K
expire K 100|ttl K|rename K K|renamenx K K|copy K K|setbit K I 1|getbit K I|bitcount K|bitop 'and' K K K
hset K M T|hset K M N M T|hsetnx K M T|hget K M|hmget K M M|hdel K M|hexists K M|hlen K|hincrby K M N
~hgetall K|~hkeys K|~hvals K|sadd K M M|srem K M|sismember K M|scard K|~smembers K|smove K K M|~sinter K K
~sunion K K|sunionstore K K K|sdiffstore K K K|sintercard 2 K K|zadd K N M|zadd K N M N M|zincrby K N M
zscore K M|zmscore K M M|zrem K M|zcard K|zcount K N N|zrank K M|zrange K 0 -1 'withscores'
zrangebyscore K N N|zrevrange K 0 I|zpopmin K|zpopmax K 2|zmpop 2 K K 'min'|zremrangebyrank K 0 I
zrangestore K K 0 -1|zunionstore K 2 K K|zinterstore K 2 K K|pfadd K M M|echo T|ping|nosuch K|get
"""
"""Commands with letters for their arguments. Those with a ~ reply in any order."""
VALUES = r"""
N 0|1|-1|2|7|255|256|1.5|-2.5|0.25|1e15|1e20|2^31|2^32|2^53|-2^31|65536|'5'
I 0|1|2|3|-1|5|2.7|'2'|'0x10'
T ''|'a'|'hello world'|'a,b'|'10'|'1.5'|'\0\1\255'|'é'|'x\r\ny'|'key:17'|5
P 'a'|'%a+'|'(%w+)'|'^a'|'b$'|'.-'|'[a-c]'|'%d+'|'()'|'(a)(b)'|'%s*'|'%'|'['|'(a'|'%f[%w]'|'%b()'
F '%d'|'%5.1f'|'%s'|'%q'|'%x'|'%g'|'%-5s'|'%05d'|'%%'|'%.3s'|'%s%s'|'%y'|'%'
S '>I2'|'<i4'|'b'|'B'|'h'|'s'|'c0'|'c3'|'d'|'f'|'>I2s'|'I8'|'xB'|''
J '[1,2,{}]'|'{"a":[null,true]}'|'[1'|'"x\\n"'|'1e3'|'nan'|'{1}'|'[1,]'
B cmsgpack.pack({1, 'a', {b=2}})|cmsgpack.pack(70000, -1.5)|'\147\1'|''
K KEYS[1]|KEYS[2]|KEYS[3]
M 'm'|'n'|1|2.5
C nil|true|false|cjson.null|{}
"""
"""Arguments by the letter that stands for them above; V is any value, L a table."""
SORTED = """
local function sorted(reply)
  if type(reply) == 'table' and not (reply.err or reply.map or reply.set) then table.sort(reply) end
  return reply
end
"""


class RandomScripts:
    """Generates the same scripts for the same seed."""

    def __init__(self, seed: int) -> None:
        self._draw = random.Random(seed)
        self._values = {line[0]: line[2:].split("|") for line in VALUES.strip().splitlines()}
        self._functions = FUNCTIONS.strip().replace("\n", "|").split("|")
        self._commands = COMMANDS.strip().replace("\n", "|").split("|")

    def of_functions(self) -> str:
        """A script that returns a few function results: unchanged, as text, or as their type."""
        shown = ["{0}", "tostring({0})", "type({0})"]
        return self._script([self._call(self._draw.choice(self._functions)) for _ in range(3)], shown)

    def of_commands(self) -> str:
        """A script that returns the replies of commands, each working on the data that earlier ones left."""
        calls = []
        for _ in range(self._draw.randrange(3, 12)):
            chosen = self._draw.choice(self._commands)
            name, *kinds = chosen.lstrip("~").split()
            call = f"redis.pcall({', '.join([repr(name), *map(self._argument, kinds)])})"
            calls.append(f"sorted({call})" if chosen.startswith("~") else call)
        return SORTED + self._script(calls, ["{0} or 'none'"])

    def _script(self, results: list[str], shown: list[str]) -> str:
        names = [f"v{number}" for number in range(len(results))]
        lines = [f"local {name} = {result}" for name, result in zip(names, results, strict=True)]
        returned = ", ".join(self._draw.choice(shown).format(name) for name in names)
        return "\n".join([*lines, f"return {{{returned}}}"])

    def _call(self, pattern: str) -> str:
        name, *kinds = pattern.split()
        # Raising a table as an error crashes Redis 7.0.
        odd = 0 if name == "error" else 0.05
        arguments = [self._value() if self._draw.random() < odd else self._argument(kind) for kind in kinds]
        return f"{name}({', '.join(arguments)})"

    def _argument(self, kind: str) -> str:
        if kind == "V":
            return self._value()
        if kind == "L":
            return self._list()
        return self._draw.choice(self._values.get(kind, [kind]))

    def _value(self, depth: int = 0) -> str:
        if depth < 3 and self._draw.random() < 0.15:
            return self._list(depth + 1)
        return self._draw.choice(self._values[self._draw.choice("NNTTC")])

    def _list(self, depth: int = 0) -> str:
        items = []
        for _ in range(self._draw.randrange(4)):
            name = self._draw.choice(["", "", "", "", "a = ", "ok = ", "[5] = ", "[1.5] = "])
            items.append(name + self._value(depth))
        return f"{{{', '.join(items)}}}"
