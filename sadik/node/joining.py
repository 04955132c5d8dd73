"""The first start of a node with seeds: it learns its cluster's identity before it writes anything."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence

import msgspec

from sadik.comms.peers import Peers
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.entropy import random_uint64
from sadik.env.files import Files
from sadik.ids import NodeId
from sadik.members.bootstrap import JoinAnswer, SeedLinks, join, open_members
from sadik.members.state import MemberTable
from sadik.node import identity
from sadik.node.environment import Environment
from sadik.node.identity import IdentityRecord

log = logging.getLogger("sadik.process")

Joined = tuple[IdentityRecord | None, Mapping[str, bytes]]


class _JoinLinks(SeedLinks, StreamLinks):
    """The links of a node that has no identity record yet."""


async def join_cluster(
    config: NodeConfig, environment: Environment, features: Sequence[str] = identity.ALL_FEATURES
) -> Joined:
    """Ask the seed nodes for the cluster of a new directory, until one knows it or this node founds it.

    Returns:
        The identity record, not written yet, and the cluster's shared state (members, layout, buckets), empty
        for a founder; ``(None, {})`` for a directory that has a record, or without seed nodes.
    """
    files, clock, entropy = environment.files, environment.clock, environment.entropy
    if not config.seed_nodes:
        return None, {}
    if config.storage.engine != "memory":
        files.make_directory(config.data_directory)
    if has_identity_record(config, files):
        return None, {}
    record = identity.found(
        cluster=config.cluster,
        node_id=config.member,
        partitions=config.partitions,
        engine=config.storage.engine,
        clock=clock,
        entropy=entropy,
        slots=not config.without_slots,
        hash=config.hash,
        parts=config.parts,
        features=features,
    )
    newcomer = Identity(
        config.cluster or "", "", NodeId(record.node_id), random_uint64(entropy), record.directory_id
    )
    transport = environment.stream_links(_JoinLinks, config, newcomer)
    peers = Peers(transport)
    await transport.start()
    try:
        log.info("asking %s which cluster to join", ", ".join(map(str, config.seed_nodes)))
        answer = await join(
            NodeId(record.node_id),
            peers=peers,
            transport=transport,
            seeds=config.seed_nodes,
            own=[config.advertise or config.peer],
            entropy=entropy,
            pause=asyncio.sleep,
        )
    finally:
        await transport.stop()
    if not isinstance(answer, JoinAnswer):
        # The founder alone would acknowledge writes of which there is one copy.
        return msgspec.structs.replace(record, await_layout=config.await_layout or bool(answer)), {}
    record = identity.joined(
        record,
        cluster=answer.cluster,
        cluster_id=answer.cluster_id,
        partitions=answer.partitions,
        hash=answer.hash,
        wanted_cluster=config.cluster,
        wanted_partitions=config.partitions,
        wanted_hash=config.hash,
        parts=config.parts,
        features=features,
    )
    stored = answer.stored()
    if config.storage.engine != "memory":
        warn_of_older_life(open_members(stored), NodeId(record.node_id), config.data_directory)
    return record, stored


def warn_of_older_life(members: MemberTable, node: NodeId, directory: str) -> None:
    """Warn if a node starts on an empty directory, although the cluster knows it as a member.

    Its disk may just not be mounted. The old data is refused once the node has served without it.
    """
    known = members.get(node)
    if known is not None and known.state == "alive":
        log.warning(
            "%s is empty, and node %s has had data in another directory: the other nodes fill this one, and "
            "the older one is refused from now on. If its disk is only not mounted, stop the node at once",
            directory,
            node,
        )


def has_identity_record(config: NodeConfig, files: Files) -> bool:
    """True for a data directory that a node has used before."""
    if config.storage.engine == "memory":
        return False
    return files.exists(f"{config.data_directory}/{identity.FILE_NAME}")
