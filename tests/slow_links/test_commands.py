"""Every command of the table takes at most a stated number of round trips, on fast links and on slow ones.

The client's node holds the keys and does not coordinate them, so each update is forwarded.
tests/commands/test_round_trips.py has the counts at the coordinator.
"""

from __future__ import annotations

import asyncio
import binascii
import shlex
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from typing import Any

import msgspec
import pytest

from benchmarks.compare import command_examples as examples
from benchmarks.compare.command_examples import Example
from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.containers import find
from sadik.commands.handlers.datatypes.list_positions import pushed
from sadik.commands.handlers.transactions import ForwardedExec
from sadik.kernels import resp
from sadik.rdb import encode_payload
from tests.commands.messages import cases_in
from tests.commands.nodes import BUCKETS, Error
from tests.slow_links.sites import ROUND_TRIPS_MS, Connection, Sites, at_distance

WITH_KEYS = {
    1: """
    GET SET SETEX PSETEX MGET MSET STRLEN GETRANGE SUBSTR GETBIT BITCOUNT BITPOS BITFIELD_RO LCS EXISTS TOUCH
    TYPE OBJECT|ENCODING MEMORY|USAGE WATCH TTL PTTL EXPIRETIME PEXPIRETIME HSET HMSET HGET HMGET HEXISTS
    HSTRLEN HGETALL HKEYS HVALS HLEN HRANDFIELD HSCAN HTTL HPTTL HEXPIRETIME HPEXPIRETIME SISMEMBER SMISMEMBER
    SMEMBERS SCARD SSCAN SRANDMEMBER SINTERCARD SINTER SUNION SDIFF ZSCORE ZMSCORE ZCARD ZCOUNT ZLEXCOUNT
    ZRANK ZREVRANK ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX ZRANDMEMBER
    ZSCAN ZINTER ZUNION ZDIFF ZINTERCARD GEOPOS GEOHASH GEODIST GEOSEARCH GEORADIUS GEORADIUS_RO
    GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO LLEN LRANGE LINDEX LPOS SORT SORT_RO XLEN XRANGE XREVRANGE XREAD
    XPENDING XINFO|GROUPS PFCOUNT EVAL_RO EVALSHA_RO SADIK.GET SADIK.PUT SADIK.DEL SADIK.EXPLAIN
    SADIK.GUARD XINFO|CONSUMERS XINFO|STREAM OBJECT|FREQ OBJECT|IDLETIME OBJECT|REFCOUNT
    """,
    2: """
    GETSET GETEX MSETNX SETRANGE INCR INCRBY DECR DECRBY INCRBYFLOAT BITOP BITFIELD SETBIT GETDEL DEL UNLINK
    DELEX RENAME RENAMENX COPY DUMP RESTORE RESTORE-ASKING EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST HSETNX
    HINCRBY HPERSIST SREM ZADD ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE ZPOPMIN ZPOPMAX BZPOPMIN BZPOPMAX ZMPOP
    BZMPOP ZREMRANGEBYLEX GEOSEARCHSTORE LPUSH RPUSH LPUSHX RPUSHX LSET LINSERT LPOP RPOP LMPOP LTRIM LREM
    LMOVE BLMOVE RPOPLPUSH BRPOPLPUSH XADD XREADGROUP XCLAIM XAUTOCLAIM XSETID XGROUP|CREATE XACK XACKDEL
    XDELEX XDEL XTRIM PFADD PFMERGE EVAL EVALSHA SADIK.COPY SADIK.POP SADIK.PLACE SADIK.XPLACE
    SADIK.EXEC XGROUP|CREATECONSUMER XGROUP|DELCONSUMER XGROUP|DESTROY XGROUP|SETID
    """,
    3: """
    SETNX APPEND HINCRBYFLOAT HDEL HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HGETEX HSETEX HGETDEL SADD SPOP SMOVE
    SINTERSTORE SUNIONSTORE SDIFFSTORE ZINCRBY ZRANGESTORE ZINTERSTORE ZUNIONSTORE ZDIFFSTORE GEOADD BLPOP
    BRPOP BLMPOP
    """,
    5: "MOVE",
}
"""The commands with keys, by their number of round trips in an eventually consistent bucket."""
IN_STRONG_BUCKETS = {"MOVE": 6}
"""In a strongly consistent bucket, all other commands take two: one to the leader, and one to replicate."""
WITHIN_A_SITE = {"SADIK.EXPLAIN": 1}
"""With ``local`` quorums only this command waits for another site, because it shows all replicas."""

_GROUP = examples.CONTENTS["jobs"].replace("KEY", "new:#")
EXAMPLES = [
    *examples.EXAMPLES,
    *examples.plain("SADIK.POP list:@ LEFT 1"),
    *examples.plain("SADIK.PLACE new:# POSITION VALUE", "SADIK.XPLACE new:# '' LAST_ID"),
    *examples.plain("SADIK.GUARD string:@ TAKE", "SADIK.EXEC {t} TRANSACTION"),
    *examples.after(_GROUP, "XGROUP CREATECONSUMER new:# g d", "XGROUP DELCONSUMER new:# g c"),
    *examples.after(_GROUP, "XGROUP DESTROY new:# g", "XGROUP SETID new:# g 0"),
    *examples.plain("XINFO CONSUMERS jobs:@ g", "XINFO STREAM jobs:@"),
    *examples.plain("OBJECT FREQ string:@", "OBJECT IDLETIME string:@", "OBJECT REFCOUNT string:@"),
]

OTHERS = {
    0: """
    PING | ECHO a | QUIT | RESET | SELECT 1 | AUTH a | HELLO 2 | ASKING | READONLY | READWRITE | ROLE | TIME
    MULTI | MULTI ; DISCARD | UNWATCH | SADIK.LAYOUT | SADIK.QUORUM R 1 | SADIK.USE b | SADIK.BUCKET GET
    SCRIPT LOAD return | SCRIPT LOAD '' ; SCRIPT SHOW da39a3ee5e6b4b0d3255bfef95601890afd80709
    SCRIPT KILL | FUNCTION FLUSH | INFO | WAIT 1 0 | LASTSAVE
    CLIENT ID | CLIENT GETNAME | CLIENT SETNAME a | CLIENT SETINFO LIB-NAME a | CLIENT INFO
    CLIENT GETREDIR | CLIENT TRACKINGINFO | CLIENT REPLY ON | CLIENT NO-EVICT ON | CLIENT NO-TOUCH ON
    HELLO 3 ; CLIENT TRACKING ON OPTIN ; CLIENT CACHING YES
    CLUSTER COUNTKEYSINSLOT 1 | CLUSTER GETKEYSINSLOT 1 1 | CLUSTER INFO | CLUSTER KEYSLOT a | CLUSTER LINKS
    CLUSTER MYID | CLUSTER MYSHARDID | CLUSTER NODES | CLUSTER REPLICAS a | CLUSTER SHARDS | CLUSTER SLAVES a
    CLUSTER SLOTS | CONFIG GET * | CONFIG RESETSTAT | CONFIG REWRITE
    SLOWLOG GET | SLOWLOG LEN | SLOWLOG RESET
    LATENCY HISTOGRAM | LATENCY LATEST | LATENCY HISTORY a | LATENCY RESET
    PUBLISH a b | SPUBLISH a b | UNSUBSCRIBE | PUNSUBSCRIBE | SUNSUBSCRIBE
    PUBSUB CHANNELS | PUBSUB NUMSUB a | PUBSUB SHARDCHANNELS | PUBSUB SHARDNUMSUB a | PUBSUB NUMPAT
    PUBSUB PATTERNS | SENTINEL MYID | SENTINEL REPLICAS mymaster | SENTINEL SLAVES mymaster
    COMMAND | COMMAND COUNT | COMMAND LIST | COMMAND INFO get | COMMAND DOCS get | COMMAND GETKEYS GET a
    COMMAND GETKEYSANDFLAGS GET a | ACL CAT | ACL LIST | ACL USERS | ACL WHOAMI
    MSET a 1 b 2 c 3 ; KEYS * | SCAN 0 | RANDOMKEY
    """,
    1: """
    SCRIPT EXISTS 0000000000000000000000000000000000000000 | SCRIPT FLUSH | SAVE | BGSAVE | DBSIZE
    CLIENT LIST | CLIENT KILL ID 1 | CLIENT UNBLOCK 1 | HELLO 3 ; CLIENT TRACKING ON | MONITOR
    SUBSCRIBE a | PSUBSCRIBE a | SSUBSCRIBE a | MGET a b c | MSET a 1 b 2 c 3
    SENTINEL GET-MASTER-ADDR-BY-NAME mymaster | SENTINEL MASTER mymaster | SENTINEL MASTERS
    SENTINEL SENTINELS mymaster | SENTINEL CKQUORUM mymaster
    """,
    2: """
    DEL a b c | MULTI ; INCR n ; EXEC | WATCH n ; MULTI ; INCR n ; EXEC
    CONFIG SET notify-keyspace-events Kx | CONFIG SET notify-keyspace-events ''
    SADIK.BUCKET SET '{"r": 2}'
    """,
    3: "SADD a 1 ; SADD b 2 ; SUNIONSTORE c a b",
    4: "SET d 1 ; RENAME d e | MULTI ; INCR h ; INCR i ; INCR j ; EXEC | FLUSHDB | FLUSHALL",
}
"""Commands without keys, and those on keys of several coordinators. The last command of a case is counted."""
HELP = [f"{row.name.upper()} HELP" for row in COMMANDS.values() if row.subcommands]
REFUSED = {
    "AUTH": "without any password configured",
    "CLUSTER|REPLICAS": "Unknown node",
    "CLUSTER|SLAVES": "Unknown node",
    "CONFIG|REWRITE": "without a config file",
    "OBJECT|FREQ": "LFU",
    "SCRIPT|KILL": "NOTBUSY",
}
"""The commands whose correct reply is an error here, with a part of its text."""

_OF_CLUSTER_CLIENTS = ("CLUSTER", "ASKING", "READONLY", "READWRITE")
_TURNS_S = 0.004
"""A node may wait this long for further clients before it begins a turn."""
_SPACING_S = 0.050007
"""Examples overlap in time. They begin at odd times, so that no two of them share a message."""
_WORDS = {
    "VALUE": examples.VALUE.encode(),
    "PAYLOAD": encode_payload(b"value"),
    "POSITION": pushed(b"", 1, 1, 1, False)[0],
    "LAST_ID": resp.bulk_array([b"1-1"]),
    "TRANSACTION": msgspec.msgpack.encode(ForwardedExec([], [[b"INCR", b"{t}"]])),
}


def commands_in(line: str, prefix: str = "") -> list[list[bytes]]:
    """The commands of a line. In an example, ``prefix`` begins each key."""
    commands: list[list[bytes]] = [[]]
    for word in shlex.split(line.replace("@", "7").replace("#", "100000000")):
        if word == ";":
            commands.append([])
        else:
            commands[-1].append(_WORDS.get(word, (prefix * bool(examples.KEY.match(word)) + word).encode()))
    return commands if line else []


def name_of(words: list[bytes]) -> str:
    row = find(COMMANDS, words)
    assert row is not None, words
    return row.name.upper()


def by_name(table: Mapping[int, str]) -> dict[str, int]:
    return {name: most for most, names in table.items() for name in names.split()}


def other_cases() -> Iterator[tuple[str, int]]:
    yield from ((case, 0) for case in HELP)
    yield from ((case, most) for most, cases in OTHERS.items() for case in cases_in(cases))


def test_every_command_has_a_case_and_a_count() -> None:
    rows = [command for row in COMMANDS.values() for command in (row, *row.subcommands)]
    names = {row.name.upper() for row in rows if row.handler or not row.subcommands}
    with_keys = {name_of(commands_in(example.line)[0]) for example in EXAMPLES}
    assert with_keys == by_name(WITH_KEYS).keys()
    assert with_keys | {name_of(commands_in(case)[-1]) for case, _ in other_cases()} == names


async def problem_of(sites: Sites, client: Connection, words: list[bytes], most: int) -> str:
    """Send a command. Returns what is wrong with its reply or its time, or ``""``."""
    reply, round_trips = await sites.counted(client(*words))
    refusal = REFUSED.get(name_of(words))
    if isinstance(reply, Error) != bool(refusal) or (refusal and refusal not in reply.text):
        return f"{reply!r:.200}"
    is_late = round(round_trips - _TURNS_S / sites.round_trip_s) > most
    return f"{round_trips} round trips, not {most}" if is_late else ""


async def send_all(client: Connection, commands: list[list[bytes]]) -> None:
    for words in commands:
        reply = await client(*words)
        assert not isinstance(reply, Error), (words, reply)


async def forwarding_node(sites: Sites) -> str:
    """A node that forwards the updates of the tag ``t``."""
    counts = {
        name: (await sites.counted((await sites.connect(name))("INCR", "{t}")))[1] for name in sites.names
    }
    assert sorted(counts.values()) == [1, 2, 2]
    return max(counts, key=counts.__getitem__)


def check(faults: Mapping[str, str]) -> None:
    is_right = not any(faults.values())
    assert is_right, "".join(f"\n{case}: {text}" for case, text in faults.items() if text)


async def prepare(
    sites: Sites, node: str, number: int, example: Example, tag: str
) -> tuple[Connection, list[bytes]]:
    client, prefix = await sites.connect(node), f"{{{tag}}}{number}:"
    for word in shlex.split(example.line):
        if (key := examples.KEY.match(word)) and key[1] in examples.CONTENTS:
            await send_all(client, commands_in(examples.CONTENTS[key[1]].replace("KEY", word), prefix))
    await send_all(client, commands_in(example.before, prefix))
    words: list[Any] = commands_in(example.line, prefix)[0]
    if b"CONTEXT" in words:
        words[words.index(b"CONTEXT")] = (await client("SADIK.GET", words[1]))[0]
    return client, words


async def problems_at(
    sites: Sites, node: str, most: Callable[[list[bytes]], int], tag: str = "t"
) -> dict[str, str]:
    """Send all examples to a node, and return what is wrong with each."""

    async def play(number: int, client: Connection, words: list[bytes]) -> str:
        await asyncio.sleep(number * _SPACING_S)
        return await problem_of(sites, client, words, most(words))

    scripts = [
        [b"SCRIPT", b"LOAD", script.encode()] for script in (examples.COUNT_SCRIPT, examples.READ_SCRIPT)
    ]
    await send_all(await sites.connect(node), scripts)
    prepared = await asyncio.gather(
        *(prepare(sites, node, *numbered, tag) for numbered in enumerate(EXAMPLES))
    )
    await sites.rest()
    faults = await asyncio.gather(*(play(number, *request) for number, request in enumerate(prepared)))
    return {f"{node} {example.line}": fault for example, fault in zip(EXAMPLES, faults, strict=True)}


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("round_trip_ms", ROUND_TRIPS_MS)
def test_commands_with_keys(round_trip_ms: int, bucket: str) -> None:
    stated = by_name(WITH_KEYS) if bucket == "plain" else IN_STRONG_BUCKETS

    async def scenario(sites: Sites) -> dict[str, str]:
        client = await sites.connect("n1")
        if bucket == "exact":
            await send_all(client, commands_in("SADIK.BUCKET SET '{\"consistent\": true}'"))
            await sites.rest()
        node = await forwarding_node(sites)
        return await problems_at(
            sites, node, lambda words: stated.get(name_of(words), 2 * (bucket != "plain"))
        )

    check(at_distance(round_trip_ms, scenario))


def within_a_site(words: list[bytes]) -> int:
    return WITHIN_A_SITE.get(name_of(words), 0)


async def make_local(sites: Sites, copies: int, **more: str) -> None:
    """MOVE writes to database 1."""
    properties = {"n": {"z0": copies, "z1": copies}, "r": "local", "w": "local", **more}
    await sites.request("n1", "PATCH", "/v1/buckets/1", msgspec.json.encode(properties))
    await sites.set_bucket(**properties)


@pytest.mark.deep
@pytest.mark.parametrize(("size", "copies"), [(1, 1), (2, 1), (2, 2), (3, 2), (3, 3)])
def test_no_command_with_keys_waits_for_another_site_with_local_quorums(size: int, copies: int) -> None:
    async def scenario(sites: Sites) -> dict[str, str]:
        await make_local(sites, copies)
        faults = {}
        # The tags share a slot. So each node has another role: coordinator, replica, or neither.
        for node, tag in zip(sites.at("z1"), tags_of_one_slot(), strict=False):
            faults |= await problems_at(sites, node, within_a_site, tag)
        return faults

    check(at_distance(200, scenario, nodes=2 * size, zones=2))


@pytest.mark.deep
@pytest.mark.parametrize(("size", "copies"), [(1, 1), (2, 2), (3, 2)])
def test_a_command_on_one_key_takes_no_round_trip_at_home_and_one_elsewhere(size: int, copies: int) -> None:
    async def scenario(sites: Sites) -> dict[str, str]:
        await make_local(sites, copies, home="z1")
        tags, faults = tags_of_one_slot(), {}
        for node in sites.at("z1")[:2]:
            faults |= await problems_at(sites, node, within_a_site, next(tags))
        for node in sites.at("z0"):
            faults |= await problems_at(sites, node, lambda words: 1, next(tags))
        return faults

    check(at_distance(200, scenario, nodes=2 * size, zones=2))


def tags_of_one_slot() -> Iterator[str]:
    slot = binascii.crc_hqx(b"t", 0) % 16384
    return (tag for tag in map(str, count()) if binascii.crc_hqx(tag.encode(), 0) % 16384 == slot)


@pytest.mark.deep
@pytest.mark.parametrize("round_trip_ms", ROUND_TRIPS_MS)
def test_other_commands(round_trip_ms: int) -> None:
    async def scenario(sites: Sites) -> dict[str, str]:
        faults = {}
        for case, most in other_cases():
            client = await sites.connect("n2", as_cluster=case.startswith(_OF_CLUSTER_CLIENTS))
            *before, words = commands_in(case)
            await send_all(client, before)
            await sites.rest(bool(before))
            faults[case] = await problem_of(sites, client, words, most)
            client.close()
        return faults

    check(at_distance(round_trip_ms, scenario))
