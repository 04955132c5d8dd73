"""CLUSTER, READONLY, READWRITE and ASKING. They are available only on the Redis Cluster port."""

from __future__ import annotations

from functools import partial
from typing import Final

import numpy as np

from sadik.api.resp.commands.server_side import ClusterPortSide, cluster_of, server_of
from sadik.commands.core.arguments import as_text, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import AwaitedHandler, Command, Handler
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Encoded, Reply, Verbatim
from sadik.features.access.permissions import Permission
from sadik.kernels import digest

_GROUP: Final = "cluster"
_PAGE_KEYS: Final = 2000


def _cluster_connection(call: Call) -> ClusterPortSide:
    connection = cluster_of(call.session)
    assert connection is not None, "this command is only admitted on the Redis Cluster port"
    return connection


def show_map(name: str, call: Call) -> Reply:
    """CLUSTER SLOTS, CLUSTER SHARDS and CLUSTER NODES."""
    return Encoded(_cluster_connection(call).slot_map().reply(name, call.session.protocol))


def info(call: Call) -> Reply:
    """CLUSTER INFO. Every slot always has a master, so the state is always ``ok``."""
    slot_map = _cluster_connection(call).slot_map()
    fields = {
        "state": "ok",
        "slots_assigned": digest.SLOTS,
        "slots_ok": digest.SLOTS,
        "slots_pfail": 0,
        "slots_fail": 0,
        "known_nodes": len(slot_map.masters),
        "size": sum(map(bool, slot_map.ranges_by_master)),
        "current_epoch": slot_map.epoch,
        "my_epoch": slot_map.epoch,
    }
    lines = "".join(f"cluster_{name}:{value}\r\n" for name, value in fields.items())
    return Verbatim(lines)


def my_id(call: Call) -> Reply:
    """CLUSTER MYID and CLUSTER MYSHARDID. Each node is a shard of its own."""
    return _cluster_connection(call).port.id_of(server_of(call).node.id)


def replicas(call: Call) -> Reply:
    """CLUSTER REPLICAS id: none, because every node is a master."""
    wanted = as_text(call.arguments[2])
    if all(master.id != wanted for master in _cluster_connection(call).slot_map().masters):
        raise CommandError(f"ERR Unknown node {wanted[:128]}")
    return []


def links(call: Call) -> Reply:
    """CLUSTER LINKS. One link carries the requests of both directions."""
    return [
        {
            "direction": "to",
            "node": link.id,
            "create-time": link.since_ms,
            "events": "rw" if link.queued_bytes else "r",
            "send-buffer-allocated": link.queued_bytes,
            "send-buffer-used": link.queued_bytes,
        }
        for link in _cluster_connection(call).port.links()
    ]


def keyslot(call: Call) -> Reply:
    """CLUSTER KEYSLOT key."""
    return digest.key_slot(call.arguments[2])


async def count_keys_in_slot(call: Call) -> Reply:
    """CLUSTER COUNTKEYSINSLOT slot. Any node answers for any slot."""
    slot = parse_integer(call.arguments[2])
    if not 0 <= slot < digest.SLOTS:
        raise CommandError("ERR Invalid slot")
    return len(await _keys_in(call, slot))


async def get_keys_in_slot(call: Call) -> Reply:
    """CLUSTER GETKEYSINSLOT slot count. Any node answers for any slot."""
    slot, count = map(parse_integer, call.arguments[2:])
    if not 0 <= slot < digest.SLOTS or count < 0:
        raise CommandError("ERR Invalid slot or number of keys")
    return (await _keys_in(call, slot, count))[:count]


async def _keys_in(call: Call, slot: int, enough: int | None = None) -> list[bytes]:
    """All keys of a slot, or at least ``enough`` of them. Cost: a walk through the slot's partition."""
    node, bucket, slot_map = (
        server_of(call).node,
        call.session.bucket,
        _cluster_connection(call).slot_map(),
    )
    properties = node.buckets.properties(bucket)
    if not (properties.slots or properties.together):
        raise CommandError(
            f"ERR bucket '{as_text(bucket)}' does not have slots=true, so the keys of a slot are spread "
            "over all nodes"
        )
    partition_mask = (
        None if properties.together else np.arange(len(slot_map.owners)) == slot_map.partition_of(slot)
    )
    keys: list[bytes] = []
    cursor = 0
    while True:
        page = await node.listing.page(bucket, cursor, _PAGE_KEYS, partition_mask)
        keys += [key for key in page.keys if digest.key_slot(key) == slot]
        cursor = page.cursor
        if not cursor or (enough is not None and len(keys) >= enough):
            return keys


def accept(call: Call) -> Reply:
    """READONLY, READWRITE and ASKING change nothing, because any node takes any request."""
    return OK


def _row(name: str, arity: int, since: str, summary: str, handler: Handler, *flags: str) -> Command:
    right = Permission.OPERATE if "admin" in flags else Permission.AUTHENTICATED
    return Command(name, arity, ("noscript", *flags), 0, 0, 0, _GROUP, since, summary, handler, right=right)


def _listing_row(name: str, arity: int, summary: str, handler: AwaitedHandler) -> Command:
    flags = ("noscript", "stale")
    return Command(
        name, arity, flags, 0, 0, 0, _GROUP, "3.0.0", summary, awaited=handler, right=Permission.READ
    )


# A node that is loading gives no map. It may see no other node yet, and would claim all slots.
_SUBCOMMANDS: Final = (
    _listing_row("cluster|countkeysinslot", 3, "Counts the keys in a hash slot.", count_keys_in_slot),
    _listing_row("cluster|getkeysinslot", 4, "Lists keys in a hash slot.", get_keys_in_slot),
    _row("cluster|info", 2, "3.0.0", "Shows the cluster's state and slot counts.", info, "stale"),
    _row("cluster|keyslot", 3, "3.0.0", "Shows the hash slot of a key.", keyslot, "loading", "stale"),
    _row("cluster|links", 2, "7.0.0", "Lists the links to other nodes.", links, "loading", "stale"),
    _row("cluster|myid", 2, "3.0.0", "Shows the ID of this node.", my_id, "loading", "stale"),
    _row("cluster|myshardid", 2, "7.2.0", "Shows the ID of this node, like MYID.", my_id, "loading", "stale"),
    _row(
        "cluster|nodes",
        2,
        "3.0.0",
        "Shows the slot map, one line per node.",
        partial(show_map, "nodes"),
        "stale",
    ),
    _row("cluster|replicas", 3, "5.0.0", "Always empty: every node is a master.", replicas, "admin", "stale"),
    _row("cluster|shards", 2, "7.0.0", "Shows the slot map, by shard.", partial(show_map, "shards"), "stale"),
    _row("cluster|slaves", 3, "3.0.0", "Always empty, like REPLICAS.", replicas, "admin", "stale"),
    _row(
        "cluster|slots", 2, "3.0.0", "Shows the slot map, by slot range.", partial(show_map, "slots"), "stale"
    ),
)

ROWS: Final = (
    container("cluster", _GROUP, "3.0.0", "Tells clients which node serves a slot.", _SUBCOMMANDS),
    _row("asking", 1, "3.0.0", "Changes nothing.", accept, "fast"),
    _row("readonly", 1, "3.0.0", "Changes nothing.", accept, "loading", "stale", "fast"),
    _row("readwrite", 1, "3.0.0", "Changes nothing.", accept, "loading", "stale", "fast"),
)
