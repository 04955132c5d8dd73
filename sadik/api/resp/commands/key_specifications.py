"""Redis key specifications, as COMMAND reports them: where a command's keys are, and how it uses them.

A *specification* covers the keys that are used in the same way, so a command with a destination and sources
has two. ``OW`` overwrites a key, ``RM`` removes it, ``RW`` modifies its value, and ``RO`` only reads.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sadik.commands.core.arguments import is_integer, option_word
from sadik.commands.core.command import Command

_READ: Final = ("RO", "access")
_CHANGE: Final = ("RW", "access", "update")
_OVERWRITE: Final = ("OW", "update")

_USES: Final = {
    name: tuple(tuple(use.split()) for use in uses.split("|"))
    for uses, names in {
        "RO": "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime "
        "object|refcount scard sismember strlen touch type watch xlen zcard",
        "OW insert": "msetnx setnx",
        "OW update": "mset psetex restore restore-asking sadik.put setex",
        "RW access": "pfcount",
        "RW access delete": "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel hgetdel lmpop lpop rpop spop "
        "zmpop zpopmax zpopmin",
        "RW access update variable_flags": "bitfield set",
        "RW delete": "delex hdel lrem ltrim "
        "xdel xtrim srem zrem zremrangebylex zremrangebyrank "
        "zremrangebyscore xautoclaim xgroup|delconsumer xgroup|destroy",
        "RW insert": "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create "
        "xgroup|createconsumer",
        "RW update": "expire expireat hmset hset lset persist pexpire pexpireat sadik.place sadik.xplace "
        "geoadd hexpire hexpireat hpersist hpexpire hpexpireat hsetex "
        "setrange xack xadd xclaim xgroup|setid xsetid zadd",
        "RW update delete": "xackdel xdelex",
        "RM delete": "del sadik.del unlink",
        "OW update|RO access": "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore "
        "zrangestore zunionstore",
        "RO access|OW update": "copy sadik.copy",
        "RW access delete|OW insert": "renamenx",
        "RW access delete|OW update": "rename",
        "RW access delete|RW insert": "blmove brpoplpush lmove rpoplpush smove",
        "RW access insert|RO access": "pfmerge",
        "RW update|RO access": "sinterstore",
        "RO access": "georadius georadiusbymember",
        "not_key": "spublish ssubscribe sunsubscribe",
    }.items()
    for name in names.split()
}
"""How some commands use their keys. For all other commands the use follows from their flags."""
_CHANNELS: Final = {"spublish": (1, 1, 1), "ssubscribe": (1, -1, 1), "sunsubscribe": (1, -1, 1)}
"""The positions of sharded channels, which Redis Cluster clients route like keys."""


class KeySpecification(NamedTuple):
    """A key specification: keys that a command uses in the same way.

    Attributes:
        use: Redis' flags for this use.
        first: Position of the first key. With ``counted``, position of the number that precedes the keys.
        last: Position of the last key; negative ones count from the end of the arguments.
        keyword: The key follows this word, which may stand anywhere from ``first`` on.
    """

    use: tuple[str, ...]
    first: int
    last: int = 0
    step: int = 1
    counted: bool = False
    keyword: str = ""

    def positions(self, arguments: Sequence[bytes]) -> range | None:
        """The positions of the keys, or None if the arguments are wrong."""
        if not self.counted:
            last = self.last if self.last >= 0 else len(arguments) + self.last
            return range(self.first, last + 1, self.step) if self.first <= last < len(arguments) else None
        count = int(arguments[self.first]) if is_integer(arguments[self.first]) else -1
        positions = range(self.first + 1, self.first + 1 + count)
        return positions if 1 <= count < len(arguments) - self.first else None


def routed_range(command: Command) -> tuple[int, int, int]:
    """The first and the last position of the arguments by which clients find a node, and their step."""
    return _CHANNELS.get(command.name, (command.first_key, command.last_key, command.step))


def specifications(command: Command) -> list[KeySpecification]:
    """All keys of a command, in the order of Redis."""
    uses = _USES.get(command.name, (_READ if "readonly" in command.flags else _CHANGE,))
    first, last, step = routed_range(command)
    result = []
    if first and len(uses) == 1:
        result = [KeySpecification(uses[0], first, last, step)]
    elif first:
        result = [KeySpecification(uses[0], first, first)]
        if not command.count_at:
            result.append(KeySpecification(uses[1], first + 1, last))
    if command.count_at:
        result.append(KeySpecification(uses[-1], command.count_at, counted=True))
    if command.group == "geo" and command.destination is not None:
        result += [
            KeySpecification(_OVERWRITE, -command.arity, keyword=word) for word in ("STORE", "STOREDIST")
        ]
    return result


def used_keys(command: Command, arguments: Sequence[bytes]) -> Iterator[tuple[bytes, tuple[str, ...]]] | None:
    """Each key with its use, or None if the arguments are wrong. Scripts may have no keys."""
    if command.name in ("xread", "xreadgroup"):
        first = command.key_positions(arguments).start
        named = arguments[first:] if b"STREAMS" in map(option_word, arguments[first - 1 : first]) else ()
        return ((key, _READ) for key in named[: len(named) // 2]) if named and not len(named) % 2 else None
    if command.destination is not None:
        stored = command.destination(arguments)
        return iter([(arguments[1], _READ), *([] if stored is None else [(stored, _OVERWRITE)])])
    located = [(spec, spec.positions(arguments)) for spec in specifications(command)]
    if any(positions is None for _, positions in located) and command.group != "scripting":
        return None
    return (
        (
            arguments[at],
            _use_by_options(command.name, arguments) if "variable_flags" in spec.use else spec.use,
        )
        for spec, positions in located
        for at in positions or ()
    )


def _use_by_options(name: str, arguments: Sequence[bytes]) -> tuple[str, ...]:
    """The use of the key of SET or BITFIELD, which depends on the options."""
    words = {option_word(word) for word in arguments[3 if name == "set" else 2 :]}
    if name == "set":
        return _CHANGE if b"GET" in words else _OVERWRITE
    return _CHANGE if words & {b"SET", b"INCRBY"} else _READ
