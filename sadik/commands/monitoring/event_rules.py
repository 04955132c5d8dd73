"""Rules that derive the keyspace notifications of each write command, with Redis' names and order.

``events.py`` looks up the command's ``EventRule`` in ``RULES``, and applies it to a ``CommandEffect``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sadik.commands.core.arguments import option_word
from sadik.commands.core.command import Partial
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.scores import score_of
from sadik.commands.handlers.datatypes.strings import parse_set_options
from sadik.commands.handlers.keyspace.dumps import Dump
from sadik.commands.handlers.keyspace.keys import selected_bucket
from sadik.comms.messages import decoded
from sadik.features.collections.stream_records import CONSUMERS, group_prefix, id_in
from sadik.features.transactions.calls import WriteRequest
from sadik.kernels import typed

if TYPE_CHECKING:
    from sadik.commands.core.call import Call
    from sadik.commands.core.job import Job
    from sadik.node.data.records import Record

KeyEvent = tuple[bytes, str]
"""A key, and the name of its event."""
_EXPIRIES: Final = frozenset({b"EX", b"PX", b"EXAT", b"PXAT"})
_WRITE_EVENTS: Final = ("set", "sadd", "hset", "zadd", "rpush", "xadd")
"""The event of a write to a key, by the key's kind."""


class CommandEffect:
    """One command and its results: the input of an event rule.

    Attributes:
        absent: The keys that did not exist before the command, if the rule asks for them.
        state: The result of the rule's ``state`` function before the command.
        differs: The result of that function has changed during the command.
        records, changed: The records that the command has written, and their keys.
    """

    def __init__(self, call: Call, job: Job, words: list[bytes]) -> None:
        self.call, self.job, self.words, self.keys = call, job, words, job.keys
        self.absent: set[bytes] = set()
        self.state: Any = None
        self._mark = len(call.transaction.log)

    def finish(self, reply: Reply, rule: EventRule) -> None:
        self.reply: Any = reply.value if isinstance(reply, Partial) else reply
        self.records = self.call.transaction.log[self._mark :]
        self.changed = dict.fromkeys([record.key for record in self.records])
        self.differs = rule.state is not None and rule.state(self) != self.state

    def record(self, at: int = 0) -> Record:
        return self.call.transaction.key(self.keys[at])

    def exists(self, key: bytes) -> bool:
        """Whether a key exists now."""
        record = self.call.transaction.key(key)
        return not record.readable or record.exists


class EventRule(NamedTuple):
    """The rule that derives the keyspace events of one command.

    Attributes:
        state: Evaluated before and after the command, to detect a change that the reply does not show.
        asks_existence: ``events`` reads ``CommandEffect.absent``.
    """

    events: Callable[[CommandEffect], Iterable[KeyEvent]]
    state: Callable[[CommandEffect], object] | None = None
    asks_existence: bool = False


# Rules that many commands share.


def _always(*events: str) -> EventRule:
    return EventRule(lambda effect: [(key, event) for key in effect.keys for event in events])


def _for_written_keys(event: str) -> EventRule:
    """An event for each key that the command has written."""
    return EventRule(lambda effect: [(key, event) for key in effect.changed])


def _unless_zero(event: str) -> EventRule:
    """An event unless the reply is 0."""
    return EventRule(lambda effect: [(key, event) for key in effect.keys if effect.reply])


def _if_state_differs(event: str, state: Callable[[CommandEffect], object]) -> EventRule:
    return EventRule(lambda effect: [(effect.keys[0], event)] * effect.differs, state)


def _removing(event: str) -> EventRule:
    """An event for a key that has lost elements, and ``del`` if they were its last ones."""
    return EventRule(partial(_removals, event))


def _removals(event: str, effect: CommandEffect, keys: Iterable[bytes] | None = None) -> Iterator[KeyEvent]:
    for key in keys or (() if effect.reply == 0 else effect.changed):
        yield key, event
        if not effect.exists(key):
            yield key, "del"


def _storing(event: str) -> EventRule:
    """An event for the destination, or ``del`` if an empty result has replaced it."""

    def events(effect: CommandEffect) -> Iterator[KeyEvent]:
        if effect.exists(key := effect.job.written[0]):
            yield key, event
        elif key not in effect.absent:
            yield key, "del"

    return EventRule(events, asks_existence=True)


# Keys and strings.


def _deleted(effect: CommandEffect) -> list[KeyEvent]:
    return [(key, "del") for key in effect.changed if key not in effect.absent and not effect.exists(key)]


def _imported(effect: CommandEffect) -> Iterator[KeyEvent]:
    """An import has the events of the commands that write its type. MOVE and RENAME announce their own."""
    page = decoded(effect.words[2], Dump)
    for key in effect.changed if page.step is not None else ():
        if not effect.exists(key):
            yield key, "del"
        elif page.items or page.values:
            yield key, _WRITE_EVENTS[page.kind]
            if effect.record().expires_at_ms != -1:
                yield key, "expire"


def _set(effect: CommandEffect) -> Iterator[KeyEvent]:
    for key in effect.changed:
        yield key, "set"
        if not _EXPIRIES.isdisjoint(parse_set_options(effect.words[3:])):
            yield key, "expire"


def _expiry(effect: CommandEffect) -> Iterator[KeyEvent]:
    if effect.reply:
        yield effect.keys[0], "expire" if effect.exists(effect.keys[0]) else "del"


def _getex(effect: CommandEffect) -> Iterator[KeyEvent]:
    if effect.reply is not None and len(effect.words) > 3:
        yield effect.keys[0], "expire" if effect.exists(effect.keys[0]) else "del"
    elif effect.differs:
        yield effect.keys[0], "persist"


def _put(effect: CommandEffect) -> Iterator[KeyEvent]:
    yield effect.keys[0], "set"
    if effect.call.options.ttl_ms is not None:
        yield effect.keys[0], "expire"


def _http_write(effect: CommandEffect) -> Iterable[KeyEvent]:
    return _deleted(effect) if decoded(effect.words[2], WriteRequest).payload is None else _put(effect)


def _renamed(effect: CommandEffect) -> list[KeyEvent]:
    return [(effect.keys[0], "rename_from"), (effect.keys[1], "rename_to")] if effect.changed else []


def _text(effect: CommandEffect) -> bytes | None:
    return None if effect.record().kind else effect.record().shown


# Collections.


def _field_expiries(effect: CommandEffect) -> Iterable[KeyEvent]:
    """The event of a command that has changed the expiry of hash fields, possibly to a past time."""
    if not (fields := [record for record in effect.records if record.parent is not None]):
        return ()
    if not fields[0].exists:
        return _removals("hdel", effect)
    return [(effect.keys[0], "hpersist" if fields[0].expires_at_ms == -1 else "hexpire")]


def _hsetex(effect: CommandEffect) -> Iterator[KeyEvent]:
    if effect.reply:
        yield effect.keys[0], "hset"
        first = effect.job.command.first_element(effect.words)
        options = effect.words[2:first] + effect.words[first + 2 * int(effect.words[first - 1]) :]
        if not _EXPIRIES.isdisjoint(map(option_word, options)):
            yield from _field_expiries(effect) or _removals("hdel", effect, effect.keys)


def _scores(effect: CommandEffect) -> list[float | None]:
    words, key_record, element = effect.job.arguments, effect.record(), effect.call.transaction.element
    positions = effect.job.command.element_positions(words)
    return [score_of(element(key_record, typed.SORTED, words[at])) for at in positions]


def _zadd(effect: CommandEffect) -> list[KeyEvent]:
    options = map(option_word, effect.words[2 : effect.job.command.first_element(effect.words)])
    return [(effect.keys[0], "zincr" if b"INCR" in options else "zadd")] * effect.differs


def _is_in_destination(effect: CommandEffect) -> bool:
    return effect.call.transaction.element(effect.record(1), typed.SET, effect.words[3]).exists


def _smove(effect: CommandEffect) -> Iterator[KeyEvent]:
    if effect.reply and effect.keys[0] != effect.keys[1]:
        yield from _removals("srem", effect, effect.keys[:1])
        yield from [(effect.keys[1], "sadd")] * effect.differs


def _pop_event(words: Sequence[bytes]) -> str:
    """The event of a pop whose last arguments name the end to pop from."""
    events = {b"LEFT": "lpop", b"RIGHT": "rpop", b"MIN": "zpopmin", b"MAX": "zpopmax"}
    return next((events[word] for word in map(option_word, words[:-4:-1]) if word in events), "")


def _popped(effect: CommandEffect) -> Iterator[KeyEvent]:
    return _removals(_pop_event(effect.words), effect)


def _lmove(effect: CommandEffect) -> Iterator[KeyEvent]:
    source, destination = effect.words[3:5] if len(effect.words) > 4 else (b"RIGHT", b"LEFT")
    if effect.changed:
        yield effect.keys[1], "lpush" if option_word(destination) == b"LEFT" else "rpush"
        yield from _removals(_pop_event([source]), effect, effect.keys[:1])


def _ltrim(effect: CommandEffect) -> Iterable[KeyEvent]:
    return () if effect.absent else _removals("ltrim", effect, effect.keys)


def _has_lost_entries(effect: CommandEffect) -> bool:
    return any(id_in(record.element[1:]) and not record.exists for record in effect.records)


def _xadd(effect: CommandEffect) -> Iterator[KeyEvent]:
    for key in effect.changed:
        yield key, "xadd"
        if _has_lost_entries(effect) or effect.differs:
            yield key, "xtrim"


def _consumers(effect: CommandEffect) -> list[bytes]:
    """The command's streams in which the named consumer exists."""
    words, name, transaction = effect.words, effect.job.command.name, effect.call.transaction
    at = 3 if name.startswith("xgroup") else 2
    if name == "xreadgroup":
        at = next((i + 1 for i, word in enumerate(words[:-2]) if option_word(word) == b"GROUP"), at)
    element = group_prefix(words[at]) + CONSUMERS + words[at + 1]
    return [
        key for key in effect.keys if transaction.element(transaction.key(key), typed.STREAM, element).exists
    ]


def _new_consumers(effect: CommandEffect) -> list[KeyEvent]:
    return [(key, "xgroup-createconsumer") for key in _consumers(effect) if key not in effect.state]


_STORES: Final = "sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore"
_REMOVALS: Final = """hdel lpop lrem rpop spop srem zpopmax zpopmin zrem zremrangebylex zremrangebyrank
    zremrangebyscore"""
_BY_NAMES: Final = {
    **{name: _storing(name) for name in _STORES.split()},
    **{name: _removing(name) for name in _REMOVALS.split()},
    **{"b" + name: _removing(name) for name in ("lpop", "rpop", "zpopmax", "zpopmin")},
    **{name: _always(name) for name in ("append", "hincrby", "hincrbyfloat", "incrbyfloat", "lset")},
    **{name: _unless_zero(name) for name in ("persist", "pfadd", "sadd", "xdel", "xtrim")},
    # Keys.
    "del delex getdel unlink sadik.del": EventRule(_deleted, asks_existence=True),
    "expire expireat pexpire pexpireat": EventRule(_expiry),
    "rename renamenx": EventRule(_renamed),
    "copy sadik.copy": _for_written_keys("copy_to"),
    "restore restore-asking": _storing("restore"),
    "sadik.add sadik.fill": EventRule(_imported),
    "sort": _storing("sortstore"),
    # Strings.
    "set": EventRule(_set),
    "getset mset": _always("set"),
    "msetnx setnx": _unless_zero("set"),
    "psetex setex": _always("set", "expire"),
    "getex": EventRule(_getex, lambda effect: effect.record().expires_at_ms),
    "setrange": _for_written_keys("setrange"),
    "decr decrby incr incrby": _always("incrby"),
    "bitfield setbit": _if_state_differs("setbit", _text),
    "bitop": _storing("set"),
    "pfmerge": EventRule(lambda effect: [(effect.keys[0], "pfadd")]),
    "sadik.put": EventRule(_put),
    "sadik.write": EventRule(_http_write, asks_existence=True),
    # Hashes, sets and sorted sets.
    "hmset hset": _always("hset"),
    "hsetnx": _unless_zero("hset"),
    "hgetdel": _removing("hdel"),
    "hexpire hexpireat hgetex hpersist hpexpire hpexpireat": EventRule(_field_expiries),
    "hsetex": EventRule(_hsetex),
    "smove": EventRule(_smove, _is_in_destination),
    "zadd": EventRule(_zadd, _scores),
    "zincrby": _if_state_differs("zincr", _scores),
    "geoadd": _if_state_differs("zadd", _scores),
    "georadius georadiusbymember": _storing("georadiusstore"),
    "geosearchstore": _storing("geosearchstore"),
    # Lists and streams.
    "lpush lpushx": _for_written_keys("lpush"),
    "rpush rpushx sadik.place": _for_written_keys("rpush"),
    "linsert": _for_written_keys("linsert"),
    "ltrim": EventRule(_ltrim, asks_existence=True),
    "blmpop bzmpop lmpop zmpop sadik.pop": EventRule(_popped),
    "blmove brpoplpush lmove rpoplpush": EventRule(_lmove),
    "xadd": EventRule(_xadd, lambda effect: effect.record().view.cleared_at),
    "xackdel xdelex": EventRule(lambda effect: [(effect.keys[0], "xdel")] * _has_lost_entries(effect)),
    "xsetid": _always("xsetid"),
    "xgroup|create": _always("xgroup-create"),
    "xgroup|setid": _always("xgroup-setid"),
    "xgroup|destroy": _unless_zero("xgroup-destroy"),
    "xgroup|delconsumer": _if_state_differs("xgroup-delconsumer", _consumers),
    "xautoclaim xclaim xgroup|createconsumer xreadgroup": EventRule(_new_consumers, _consumers),
    "sadik.xplace": _for_written_keys("xadd"),
}
RULES: Final = {name: rule for names, rule in _BY_NAMES.items() for name in names.split()}
"""The event rule of each command, by name. The commands in an EXEC or a script have their own events."""


# Commands that consist of other commands.


def _renamed_in_parts(call: Call) -> list[tuple[bytes, bytes, str]]:
    bucket, (_, old, new) = call.session.bucket, call.arguments
    return [(bucket, old, "rename_from"), (bucket, new, "rename_to")] if old != new else []


def _moved(call: Call) -> list[tuple[bytes, bytes, str]]:
    _, key, number = call.arguments
    return [(call.session.bucket, key, "move_from"), (selected_bucket(call.session, number), key, "move_to")]


def _copied(call: Call) -> list[tuple[bytes, bytes, str]]:
    number = next(word for word in reversed(call.arguments) if option_word(word) != b"REPLACE")
    return [(selected_bucket(call.session, number), call.arguments[2], "copy_to")]


COMPOSED: Final = {
    "copy": _copied,
    "move": _moved,
    "rename": _renamed_in_parts,
    "renamenx": _renamed_in_parts,
}
"""The event rules of commands that consist of other commands. Each gives buckets, keys and event names."""
