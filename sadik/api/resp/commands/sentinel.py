"""SENTINEL: the commands with which Redis Sentinel clients discover a node.

``api/resp/sentinel/service.py`` chooses the master. It is reported without replicas, because clients verify a
replica with ROLE or INFO, and every node reports itself as a master there.
"""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands.server_side import server_of
from sadik.api.resp.sentinel.service import NO_MASTER, PORT_USER, Sentinel, address_for
from sadik.commands.core.arguments import as_text
from sadik.commands.core.call import Call
from sadik.commands.core.command import AwaitedHandler, Command, Handler
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Reply, Status
from sadik.features.access.permissions import Permission
from sadik.ids import node_of

_GROUP: Final = "sentinel"
_FLAGS: Final = ("noscript", "loading", "stale")


async def _consulted(call: Call) -> Sentinel:
    sentinel = server_of(call).sentinel
    await sentinel.refresh(call.session)
    return sentinel


def _name_of(call: Call) -> str:
    """The master's name in a command. Raises ``CommandError`` if this node does not have it."""
    name, names = as_text(call.arguments[2]), server_of(call).sentinel.names
    if name not in names:
        raise CommandError(
            f"ERR No such master with that name; available (--resp-sentinel-names): {','.join(names)}"
        )
    return name


def _instance(call: Call, name: str, node: str, address: str, flags: str) -> dict[str, str]:
    """The fields that masters and Sentinels have in common. Sentinel gives all values as strings."""
    endpoint = address_for(call.session, address)
    run_id = server_of(call).sentinel.id_of(node)
    return {"name": name, "ip": endpoint.host, "port": str(endpoint.port), "runid": run_id, "flags": flags}


def _master_fields(call: Call, sentinel: Sentinel, name: str) -> dict[str, str] | None:
    choice = sentinel.master(name)
    if choice is None:
        return None
    return _instance(call, name, choice.node, choice.address, "master") | {
        "role-reported": "master",
        "config-epoch": str(choice.epoch),
        "num-slaves": "0",
        "num-other-sentinels": str(sentinel.node_count() - 1),
        "quorum": str(sentinel.nodes_needed()),
        "sadik-node": choice.node,
    }


async def master_address(call: Call) -> Reply:
    """SENTINEL GET-MASTER-ADDR-BY-NAME name. After a null, clients ask their next node."""
    name = as_text(call.arguments[2])
    if name not in server_of(call).sentinel.names:
        return NO_ARRAY
    choice = (await _consulted(call)).master(name)
    if choice is None:
        return NO_ARRAY
    address = address_for(call.session, choice.address)
    return [address.host, str(address.port)]


async def masters(call: Call) -> Reply:
    """SENTINEL MASTERS. After a reply without their name, clients ask their next node."""
    sentinel = await _consulted(call)
    return [fields for name in sentinel.names if (fields := _master_fields(call, sentinel, name))]


async def master(call: Call) -> Reply:
    """SENTINEL MASTER name."""
    name = _name_of(call)
    fields = _master_fields(call, await _consulted(call), name)
    if fields is None:
        raise CommandError(NO_MASTER)
    return fields


def replicas(call: Call) -> Reply:
    """SENTINEL REPLICAS name, and SENTINEL SLAVES name: none."""
    _name_of(call)
    return []


async def sentinels(call: Call) -> Reply:
    """SENTINEL SENTINELS name: the other nodes that take clients. Clients add them to their lists."""
    name, me = _name_of(call), node_of(server_of(call).node.id)
    sentinel = await _consulted(call)
    others = {
        node: _instance(call, sentinel.id_of(node), node, candidate.address, "sentinel")
        | {"sadik-node": node}
        for node, candidate in sentinel.candidates(name).items()
        if node != me
    }
    if call.session.user is PORT_USER:
        return [
            fields | {"port": str(port)}
            for node, fields in others.items()
            if (port := sentinel.port_of(node))
        ]
    return list(others.values())


async def check_quorum(call: Call) -> Reply:
    """SENTINEL CKQUORUM name: OK if clients could continue after the loss of the master."""
    name = _name_of(call)
    sentinel = await _consulted(call)
    usable, needed = len(sentinel.candidates(name)), sentinel.nodes_needed()
    live = server_of(call).node.batches.view.live_node_count
    if live <= needed:
        raise CommandError(
            f"NOQUORUM {usable} usable Sentinels. A failover needs {needed + 1} live nodes, but the cluster "
            f"has {live}"
        )
    if usable < 2:
        raise CommandError(
            f"NOQUORUM {usable} usable Sentinels. A failover needs two nodes that serve this master name"
        )
    return Status(f"OK {usable} usable Sentinels. Clients can fail over to another node")


def my_id(call: Call) -> Reply:
    """SENTINEL MYID."""
    return server_of(call).sentinel.id_of(server_of(call).node.id)


def _row(
    name: str,
    arity: int,
    since: str,
    summary: str,
    *,
    handler: Handler | None = None,
    awaited: AwaitedHandler | None = None,
) -> Command:
    return Command(
        *(f"sentinel|{name}", arity, _FLAGS, 0, 0, 0, _GROUP, since, summary, handler),
        awaited=awaited,
        right=Permission.AUTHENTICATED,
    )


_SUBCOMMANDS: Final = (
    _row(
        "ckquorum", 3, "2.8.4", "Checks that clients could fail over to another node.", awaited=check_quorum
    ),
    _row(
        "get-master-addr-by-name",
        3,
        "2.8.4",
        "Shows the host and port of the master.",
        awaited=master_address,
    ),
    _row("master", 3, "2.8.4", "Describes the named master.", awaited=master),
    _row("masters", 2, "2.8.4", "Describes all masters.", awaited=masters),
    _row("myid", 2, "6.2.0", "Shows the ID of this node.", handler=my_id),
    _row("replicas", 3, "5.0.0", "Always empty: every node is a master.", handler=replicas),
    _row("sentinels", 3, "2.8.4", "Lists the other nodes that act as Sentinels.", awaited=sentinels),
    _row("slaves", 3, "2.8.0", "Always empty, like REPLICAS.", handler=replicas),
)

ROWS: Final = (container("sentinel", _GROUP, "2.8.4", "Tells clients which node to use.", _SUBCOMMANDS),)
