"""Differential tests: shared commands reply byte for byte as Redis does, in RESP2 and RESP3.

Generated command sequences run on both servers. ``DIFFERENCES`` lists where and why Sadik differs on purpose,
and is checked against both servers too. Skipped if no redis-server 7.0 is installed.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from sadik.api.resp.commands.key_specifications import routed_range
from sadik.api.resp.commands.settings import DEFAULTS
from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.glob import matcher
from tests.api.resp_harness import REDIS_SERVER, Harness, Redis, encode_words, integer, running_redis

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed"),
]

DISTANT_FUTURE_MS = 9_000_000_000_000
"""A time in the 23rd century, which no test ever reaches."""

CLOCK_SLACK_MS = 5_000
"""Largest difference of the two clocks in replies that depend on them."""


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with running_redis(str(tmp_path_factory.mktemp("redis"))) as port:
        redis = Redis(port)
        if b"redis_version:7.0." not in redis("INFO", "server"):
            redis.close()
            pytest.skip("the replies compared are those of Redis 7.0")
        redis.close()
        yield port


@pytest.fixture
def redis(redis_port: int) -> Iterator[Redis]:
    connection = Redis(redis_port)
    connection("FLUSHALL")
    yield connection
    connection.close()


@pytest.fixture
def sadik(sadik: Harness) -> Harness:
    sadik.clock.now_ms = time.time_ns() // 1_000_000
    return sadik


# Generated sequences. TTLs are either long (and all different, so that GT and LT never depend on a
# millisecond) or in the past.

KEYS = [b"", b"a", b"b", b"user:1", b"\x00\xff\r\n"]
VALUES = [b"", b"x", b"hello world", b"10", b"\r\n$-1\r\n", b"\x00\x01\xfe\xff" * 5]
NUMBERS = [
    b"0", b"1", b"2", b"-1", b"-3", b"7", b"30", b"-100", b"01", b"+1", b"-0", b"1.5", b"", b" 1", b"x",
    b"9223372036854775807", b"9223372036854775808", b"-9223372036854775808", b"-9223372036854775809",
    b"9223372036854775", b"9223372036854776", b"1\x00", b"536870912", b"99999999999999999999999",
]  # fmt: skip
BAD_TIMES = [number for number in NUMBERS if number not in (b"1", b"2", b"7", b"30", b"536870912")]
EXPIRY_WORDS = [b"EX", b"px", b"ExAt", b"PXAT"]
JUNK = [b" ", b"NX\x00", b"nxx", b"GE\r\nT", b"\xff\xfe", b"EX"]

COMMAND_NAMES = [
    "SET", "SET", "SET", "GET", "GETEX", "GETDEL", "GETSET", "SETNX", "SETEX", "PSETEX", "MGET",
    "MSET", "STRLEN", "APPEND", "GETRANGE", "SUBSTR", "SETRANGE", "DEL", "UNLINK", "EXISTS",
    "TOUCH", "TYPE", "EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "EXPIRETIME", "PEXPIRETIME",
    "TTL", "PTTL", "PERSIST", "KEYS", "SCAN", "FLUSHDB", "FLUSHALL", "SELECT", "ECHO", "PING",
    "MULTI", "EXEC", "DISCARD", "NOSUCH", "OTHER", "COPY", "RENAME", "RENAMENX",
]  # fmt: skip

keys = st.sampled_from(KEYS)
values = st.sampled_from(VALUES)
numbers = st.sampled_from(NUMBERS)
junk = st.sampled_from(JUNK)


class Times:
    """Times that differ from each other, so that comparing two never depends on the running clock."""

    def __init__(self) -> None:
        self.used = 0

    def fresh(self, word: bytes, spread: int) -> bytes:
        self.used += 1
        step = self.used * 1000 + (spread - 50) * 200_000
        ahead_s = 20_000_000 + step
        if word.upper() in (b"EX", b"EXPIRE", b"SETEX"):
            return b"%d" % ahead_s
        if word.upper() in (b"PX", b"PEXPIRE", b"PSETEX"):
            return b"%d" % (ahead_s * 1000)
        if word.upper() in (b"EXAT", b"EXPIREAT"):
            return b"%d" % (DISTANT_FUTURE_MS // 1000 + step)
        return b"%d" % (DISTANT_FUTURE_MS + step * 1000 + self.used % 7)


def _time(draw: st.DrawFn, times: Times, word: bytes) -> bytes:
    if draw(st.integers(0, 3)):
        return times.fresh(word, draw(st.integers(0, 100)))
    return draw(st.sampled_from(BAD_TIMES))


def _set_options(draw: st.DrawFn, times: Times) -> list[bytes]:
    options: list[bytes] = []
    words = [b"NX", b"xx", b"GET", b"KEEPTTL", b"keepttl", *EXPIRY_WORDS, b"persist"]
    for word in draw(st.lists(st.sampled_from(words), max_size=3)):
        options.append(word)
        if word in EXPIRY_WORDS and draw(st.integers(0, 9)):
            options.append(_time(draw, times, word))
    if not draw(st.integers(0, 19)):
        options.append(draw(junk))
    return options


@st.composite
def commands(draw: st.DrawFn, times: Times) -> list[bytes]:
    """One command with mostly sensible arguments."""
    name = draw(st.sampled_from(COMMAND_NAMES)).encode()
    if name == b"SET":
        words = [draw(keys), draw(values), *_set_options(draw, times)]
    elif name in (b"SETEX", b"PSETEX"):
        words = [draw(keys), _time(draw, times, name), draw(values)]
    elif name in (b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT"):
        conditions = draw(st.lists(st.sampled_from([b"NX", b"xx", b"GT", b"lt"]), max_size=2))
        if not draw(st.integers(0, 19)):
            conditions.append(draw(junk))
        words = [draw(keys), _time(draw, times, name), *conditions]
    elif name == b"GETEX":
        words = [draw(keys)]
        for word in draw(st.lists(st.sampled_from([*EXPIRY_WORDS, b"PERSIST", b"KEEPTTL"]), max_size=2)):
            words += [word, _time(draw, times, word)] if word in EXPIRY_WORDS else [word]
    elif name in (b"MGET", b"DEL", b"UNLINK", b"EXISTS", b"TOUCH"):
        words = draw(st.lists(keys, min_size=1, max_size=4))
    elif name == b"MSET":
        words = [word for pair in draw(st.lists(st.tuples(keys, values), max_size=3)) for word in pair]
    elif name in (b"GETRANGE", b"SUBSTR"):
        words = [draw(keys), draw(numbers), draw(numbers)]
    elif name == b"SETRANGE":
        words = [draw(keys), draw(numbers), draw(values)]
    elif name in (b"GETSET", b"SETNX", b"APPEND"):
        words = [draw(keys), draw(values)]
    elif name in (b"RENAME", b"RENAMENX"):
        words = [draw(keys), draw(keys)]
    elif name == b"COPY":
        options = st.sampled_from([b"REPLACE", b"replace", b"DB", b"16", b"x", b"3000000000"])
        words = [draw(keys), draw(keys), *draw(st.lists(options, max_size=3))]
    elif name == b"KEYS":
        words = [draw(st.sampled_from([b"*", b"?", b"[a-b]", b"user:*", b"", b"[^a]*"]))]
    elif name == b"SCAN":
        words = [draw(st.sampled_from([b"0", b"x", b"1x"]))]
        for word in draw(st.lists(st.sampled_from([b"MATCH", b"COUNT", b"TYPE", b"FOO"]), max_size=3)):
            operand = {b"MATCH": b"?", b"TYPE": draw(st.sampled_from([b"string", b"hash", b"foo"]))}.get(word)
            # With a small count, the different paging of the two servers would show.
            words += [word, operand or draw(st.sampled_from([b"1000", b"0", b"-1", b"a"]))]
        words += [] if b"COUNT" in words else [b"COUNT", b"1000"]
    elif name in (b"FLUSHDB", b"FLUSHALL"):
        words = draw(st.lists(st.sampled_from([b"sync", b"ASYNC", b"now"]), max_size=1))
    elif name == b"SELECT":
        words = [draw(st.sampled_from([b"0", b"0", b"1", b"16", b"-1", b"x", b"2147483648"]))]
    elif name in (b"PING", b"ECHO"):
        words = [draw(values)]
    elif name in (b"MULTI", b"EXEC", b"DISCARD"):
        words = []
    elif name in (b"NOSUCH", b"OTHER"):
        words = draw(st.lists(st.binary(max_size=80), max_size=4))
    else:
        words = [draw(keys)]
    change = draw(st.integers(0, 39))
    if change == 0:
        words = words[:-1]
    elif change == 1 and name != b"EXEC":
        # A wrong EXEC is among the differences below.
        words = [*words, draw(junk)]
    return [name.lower() if draw(st.booleans()) else name, *words]


@st.composite
def sequences(draw: st.DrawFn) -> list[list[bytes]]:
    times = Times()
    # Ends with two EXECs, which reveal an open transaction and restore the connection's state.
    body = draw(st.lists(commands(times), min_size=1, max_size=25))
    return [*body, [b"EXEC"], [b"EXEC"], [b"SELECT", b"0"], [b"MGET", *KEYS]]


@settings(max_examples=150, suppress_health_check=list(HealthCheck))
@example(
    resp3=False, sequence=[[b"SET", b"a", b"x", b"EX", b"10", b"EX", b"20000", b"NX", b"nx"], [b"GET", b"a"]]
)
@given(resp3=st.booleans(), sequence=sequences())
def test_generated_sequences_get_the_same_replies(
    redis_port: int, resp3: bool, sequence: list[list[bytes]]
) -> None:
    """All data commands: options in any order, wrong numbers and arities, and MULTI around them."""
    redis = Redis(redis_port)
    try:
        redis("FLUSHALL")
        if resp3:
            redis("HELLO", 3)
        now_ms = time.time_ns() // 1_000_000
        expected = redis.pipeline(sequence)
    finally:
        redis.close()
    with Harness() as sadik:
        sadik.clock.now_ms = now_ms
        sadik("HELLO", 2 + resp3)
        for at, command in enumerate(sequence):
            _compare(sequence[: at + 1], sadik(*command), expected[at])


UNORDERED = (b"KEYS", b"SCAN")
TIMED = (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME")


def _compare(history: list[list[bytes]], actual: bytes, expected: bytes) -> None:
    """Require equal bytes, except for the order of keys and the drift between the clocks."""
    names = {command[0].upper() for command in history[-1:]}
    if history[-1][0].upper() == b"EXEC":
        names = {command[0].upper() for command in history}
    if not names.isdisjoint(UNORDERED):
        own, theirs = sorted(actual.split(b"\r\n")), sorted(expected.split(b"\r\n"))
    else:
        own, theirs = actual.split(b"\r\n"), expected.split(b"\r\n")
    if not names.isdisjoint(TIMED):
        assert len(own) == len(theirs), (history, actual, expected)
        for line, other in zip(own, theirs, strict=True):
            assert line == other or _close(line, other), (history, actual, expected)
    else:
        assert own == theirs, (history, actual, expected)


def _close(actual: bytes, expected: bytes) -> bool:
    """True for two positive integers that differ by no more than the clocks."""
    if not (actual[:1] == expected[:1] == b":"):
        return False
    own, theirs = int(actual[1:]), int(expected[1:])
    return own > 0 and theirs > 0 and abs(own - theirs) <= CLOCK_SLACK_MS


# Commands on the connection and the server.

SESSIONS = """
ping|ping a|ping a b|ping ''|echo a|echo|select 5|select 99|select -1|select x|select 99999999999|\
select 3000000000
select 01|auth x|auth default x|auth a b c|auth a b|auth|reset now
hello 4|hello a|hello 1|hello 3 foo|hello 2 auth a|hello 2 setname|hello 2 auth a b|\
hello 3 auth default b foo|hello
hello 2 setname 'a b'|client getname|hello 3 setname joe|client getname|client setname ''|\
client getname|hello 2|hello
client|client foo|client setname|client setname 'a b'|client setname foo|client getname|\
client id extra|client id
client list id|client list id x|client list type foo|client list foo|client list id 1 y|\
client list type pubsub
client list type replica|client kill foo|client kill id 99999|client kill id a|client kill id 0|\
client kill id -5
client kill id 1 foo|client kill type foo|client kill skipme maybe|client kill user nosuch|\
client kill addr
client kill laddr 1.2.3.4:5|client kill type pubsub|client reply foo|client reply on|\
client no-evict foo
client no-evict on|client setname x y|client getname|reset|client getname
slowlog get|slowlog get a|slowlog get -2|slowlog get 1 2|slowlog len 1|slowlog reset|slowlog foo|\
slowlog
latency latest|latency history x|latency reset|latency history|latency foo|latency
memory usage nokey|memory usage nokey samples -1|memory usage nokey samples a|memory usage nokey bar|\
memory foo
memory usage nokey samples 5|memory usage nokey samples 5 6|memory usage
object encoding nokey|object refcount nokey|object idletime nokey|object freq nokey|object foo|object
set num 12345|object encoding num|object refcount num|object freq num|object freq
set num 9223372036854775808|object encoding num|set num -5|object encoding num|set num 05|\
object encoding num
set num aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa|object encoding num
set num aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa|object encoding num|del num
wait 0 0|wait a 0|wait 0 a|wait 0 -1|wait -1 0|wait 0|time x
function flush|function flush foo|function flush async|function foo
flushdb foo|flushdb sync async|flushall foo|dbsize x|dbsize|set a 1|dbsize|randomkey|flushdb|dbsize|\
randomkey|randomkey x
config get|config get nosuch|config get maxmemory-policy|config get maxmemory-sampl*|\
config get MAXMEMORY-SAMPLE? maxmemory-p*
config get zset-max-* list-compress-depth|config get lazyfree-*|config set|config set a|\
config set maxmemory 1 hz
config set nosuch 1|config set NoSuch 1|config set hz 20 hz 30|config get hz|config set hz 15|\
config get h[z]
config set hz 10 nosuch 1|config get hz|config set hz 10|config rewrite|config resetstat x|\
config resetstat|config foo
command foo|command count x|command info nosuch|command docs nosuch|command list foo|\
command list filterby foo bar
command list filterby module foo|command list filterby aclcat nosuch|command list filterby|\
command getkeys get
command list filterby pattern sette?|command list filterby pattern GETD*|\
command getkeysandflags get a
command getkeys get a|command getkeys mset a b c d|command getkeys mset a b c|command getkeys ping x
command getkeys nosuch a|command getkeys memory usage a|command getkeys del a b c|\
command getkeys get a b
exec|discard|multi x|multi|multi|ping|exec|multi|set a 1|get a|strlen|exec|multi|nosuch|set a 2|exec|\
get a
multi|discard|multi|setrange a x y|get a|append a b|get a|exec|multi|hello 3|get nokey|exec|hello 2
multi|select 3|set inner 1|exec|exists inner|select 0|exists inner|multi|select x|set a 5|exec|get a|\
multi|reset|exec
multi|flushall|set a 1|dbsize|del a a|exists a|exec|multi|quit now
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_connection_and_server_commands_get_the_same_replies(
    redis: Redis, sadik: Harness, protocol: int
) -> None:
    """A handwritten list, because these commands take fixed keywords rather than generated arguments."""
    client_id = integer(redis("CLIENT", "ID")) or 0
    while sadik.session.id < client_id:
        sadik("QUIT")
        sadik.client = sadik.connect()
    for row in SESSIONS.strip().splitlines():
        for line in [f"hello {protocol}", *row.split("|")]:
            words = shlex.split(line)
            # The one intended difference: the version that is reported to clients.
            expected = redis(*words).replace(b"$6\r\n7.0.15", b"$5\r\n7.4.0")
            actual = sadik(*words)
            if words[:2] == ["config", "get"]:
                # Redis' order is that of its hash table.
                assert sorted(actual.split(b"\r\n")) == sorted(expected.split(b"\r\n")), line
            else:
                assert actual == expected, line


def test_settings_accept_and_refuse_the_same_values(redis: Redis, sadik: Harness) -> None:
    """Every setting that CONFIG SET accepts, with values of every kind."""
    values = (
        "bla",
        "-1",
        "0",
        "1",
        "",
        " 5",
        "05",
        "1kb",
        "2M",
        "3gb",
        "yes",
        "No",
        "50%",
        "99999999999",
        "1 1",
    )
    for name, default in DEFAULTS.items():
        # Only some builds of Redis can defragment, and hz moves into its range some time after it was set.
        if name in ("slowlog-max-len", "loglevel", "activedefrag", "hz"):
            continue
        if redis("CONFIG", "GET", name) == b"*0\r\n":
            continue
        # The Redis of the tests is started with settings of its own.
        redis("CONFIG", "SET", name, default)
        for value in values:
            assert sadik("CONFIG", "SET", name, value) == redis("CONFIG", "SET", name, value), (name, value)
            assert sadik("CONFIG", "GET", name) == redis("CONFIG", "GET", name), (name, value)
        redis("CONFIG", "SET", name, default)


def test_rows_agree_on_arity_and_key_positions(redis: Redis) -> None:
    """Cluster clients route by these numbers."""
    newer = {"client|setinfo", "client|no-touch", "delex", "hgetdel", "zrank", "zrevrank", "script|show"}
    newer |= {"pubsub|patterns", "cluster|myshardid"}
    rows = [row for command in COMMANDS.values() for row in (command, *command.subcommands)]
    compared = 0
    for row in rows:
        # Redis has SENTINEL only while it runs as a Sentinel.
        if row.name in newer or row.group in ("sadik", "sentinel") or row.since >= "7.4.0":
            continue
        reply = redis("COMMAND", "INFO", row.name)
        lines = reply.split(b"\r\n")
        assert lines[3].decode() == row.name
        assert integer(lines[4] + b"\r\n") == row.arity, row.name
        flags = int(lines[5][1:])
        flag_names = {line[1:].decode() for line in lines[6 : 6 + flags]}
        # Redis has flags without a meaning in Sadik (allow_busy), but Sadik sets no flag that Redis lacks.
        # Redis does not flag scripts as writes, yet routes them as such. Sadik's cluster commands work while
        # a node loads, and scripts cannot call them.
        own = {"loading", "noscript"} if row.group == "cluster" else set()
        claimed = set(row.flags) - {"no_multi"} - own
        assert claimed <= flag_names | ({"write"} if "eval" in row.name else set()), row.name
        positions = [int(line[1:]) for line in lines[6 + flags : 9 + flags]]
        assert positions == list(routed_range(row)), row.name
        compared += 1
    assert compared > 80


# Patterns.

pattern_pieces = st.sampled_from(
    [
        b"a",
        b"b",
        b"c",
        b"*",
        b"*",
        b"?",
        b"[",
        b"]",
        b"^",
        b"-",
        b"\\",
        b"[a-c]",
        b"[^a]",
        b"[c-a]",
        b"[]",
        b"A",
        b"\x00",
        b".",
    ]
)
patterns = st.lists(pattern_pieces, max_size=10).map(b"".join)
names = st.lists(st.sampled_from(b"abc-]^\\[*.A\x00"), min_size=1, max_size=7).map(bytes)


@settings(max_examples=80, suppress_health_check=list(HealthCheck))
@given(pattern=patterns, stored_keys=st.sets(names, min_size=1, max_size=12))
@example(pattern=b"[", stored_keys={b"a", b"["})
@example(pattern=b"[^", stored_keys={b"a"})
@example(pattern=b"a[", stored_keys={b"a", b"a["})
@example(pattern=b"[a-", stored_keys={b"a", b"-"})
@example(pattern=b"[\\", stored_keys={b"\\", b"a"})
@example(pattern=b"a\\", stored_keys={b"a\\", b"a"})
def test_patterns_match_what_they_match_in_redis(
    redis_port: int, pattern: bytes, stored_keys: set[bytes]
) -> None:
    """KEYS, SCAN MATCH and CONFIG GET all use the one matcher."""
    redis = Redis(redis_port)
    try:
        replies = redis.pipeline(
            [
                [b"FLUSHALL"],
                *([b"SET", name, b""] for name in stored_keys),
                [b"SCAN", b"0", b"COUNT", b"1000", b"MATCH", pattern],
            ]
        )
    finally:
        redis.close()
    matches = matcher(pattern)
    expected = sorted(name for name in stored_keys if matches(name))
    assert sorted(_bulks(replies[-1])[1:]) == expected


def _bulks(reply: bytes) -> list[bytes]:
    """The bulk strings in a reply, in order."""
    strings = []
    at = 0
    while (at := reply.find(b"$", at)) >= 0:
        end = reply.index(b"\r\n", at)
        length = int(reply[at + 1 : end])
        strings.append(reply[end + 2 : end + 2 + length])
        at = end + 2 + length
    return strings


# Where Sadik answers differently, and why: (why, setup, command, Redis' reply or its beginning, Sadik's).

DIFFERENCES = [
    (
        "keys have at most 65535 bytes",
        [],
        ["GET", "k" * 65536],
        b"$-1\r\n",
        b"-ERR key must be at most 65535 bytes\r\n",
    ),
    (
        "values have a limit of their own, far below 512 MB",
        [],
        ["SETRANGE", "k", 20_000_000, "x"],
        b":20000001\r\n",
        b"-LIMIT a value of 20000001 bytes is longer than value_bytes_max 16777216\r\n",
    ),
    ("cursors are 52 bits", [], ["SCAN", "-1"], b"*2\r\n", b"-ERR invalid cursor\r\n"),
    ("an empty cursor is no number", [], ["SCAN", ""], b"*2\r\n", b"-ERR invalid cursor\r\n"),
    (
        "patterns are short, because compiling one blocks everyone",
        [],
        ["KEYS", "a" * 2000],
        b"*0\r\n",
        b"-ERR pattern is longer than 1024 bytes\r\n",
    ),
    (
        "ranges in patterns are of unsigned bytes",
        [["SET", "k", "v"]],
        ["KEYS", b"[\x7f-\x80]"],
        b"*1\r\n$1\r\nk\r\n",
        b"*0\r\n",
    ),
    (
        "real settings are fixed while the node runs",
        [],
        ["CONFIG", "SET", "appendonly", "no"],
        b"+OK\r\n",
        b"-ERR CONFIG SET failed (possibly related to argument 'appendonly') - "
        b"it cannot be changed at runtime; set it when the node starts\r\n",
    ),
    (
        "a batch goes on where EXEC itself was called wrongly",
        [["MULTI"], ["EXEC", "x"]],
        ["EXEC"],
        b"-ERR EXEC without MULTI",
        b"-EXECABORT Transaction discarded because of previous errors.\r\n",
    ),
    (
        "a reply that is not given would leave a hole in EXEC's",
        [["MULTI"]],
        ["CLIENT", "REPLY", "ON"],
        b"+QUEUED\r\n",
        b"-ERR Command not allowed inside a transaction\r\n",
    ),
]


@pytest.mark.parametrize(
    ("why", "setup", "command", "theirs", "ours"), DIFFERENCES, ids=[row[0] for row in DIFFERENCES]
)
def test_differences_are_as_described(
    redis: Redis,
    sadik: Harness,
    why: str,
    setup: list[list[str]],
    command: list[str],
    theirs: bytes,
    ours: bytes,
) -> None:
    """An undocumented difference is a bug; these are intended."""
    for line in setup:
        redis(*line)
        sadik(*line)
    assert redis.pipeline([encode_words(command)])[0].startswith(theirs), why
    assert sadik(*command) == ours, why
