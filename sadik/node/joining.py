"""Bootstrap of a node on an empty directory: it learns its cluster's identity before it writes anything.

The node asks its seeds. If they have no cluster, or there are no seeds, the node may still be a member that
has lost its disk. Members dial a peer that is down at least every two seconds, so the node listens for
``rejoin_wait_ms`` before it founds a new cluster. A network partition can outlast that wait. The founder then
rejects the connections of its former cluster, and ``sadik doctor`` reports them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from sadik.comms.peers import Peers
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.entropy import random_uint64
from sadik.env.files import Files
from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.members.bootstrap import JoinAnswer, SeedLinks, ask_to_join, join, open_members
from sadik.members.state import MemberTable
from sadik.node import identity
from sadik.node.environment import Environment
from sadik.node.identity import IdentityRecord

log = logging.getLogger("sadik.process")

_POLL_S: Final = 0.05

Joined = tuple[IdentityRecord | None, Mapping[str, bytes]]
"""The result of ``join_cluster``, which ``Node.open`` takes."""


class _JoinLinks(SeedLinks, StreamLinks):
    """The links of a node that has no identity record yet."""


async def join_cluster(
    config: NodeConfig, environment: Environment, features: Sequence[str] = identity.ALL_FEATURES
) -> Joined:
    """Find the cluster of a new directory through the seeds or former peers, or decide to found one.

    Returns:
        The identity record, not written yet, and the cluster's shared state (members, layout, buckets), which
        is empty for a founder. ``(None, {})`` if the directory has a record, or if there is no node to ask.
    """
    files, clock, entropy = environment.files, environment.clock, environment.entropy
    # Former peers can find the node only at its old address, and not at a port that the system chooses.
    rejoin_ms = config.rejoin_wait_ms if config.peer.is_settled else 0
    if not (config.seed_nodes or rejoin_ms):
        return None, {}
    if config.storage.engine != "memory":
        files.make_directory(config.data_directory)
    if has_identity_record(config, files):
        return None, {}
    record = identity.new_record_for(config, clock, entropy, features)
    newcomer = Identity(
        config.cluster or "", "", NodeId(record.node_id), random_uint64(entropy), record.directory_id
    )
    transport = environment.stream_links(_JoinLinks, config, newcomer)
    peers = Peers(transport)
    me = NodeId(record.node_id)
    callers: list[Identity] = []
    peers.watch(callers.append, lambda node, reason: None)
    answer: JoinAnswer | None = None
    are_others_waiting = False
    await transport.start()
    rejoin_until_s = asyncio.get_running_loop().time() + rejoin_ms / 1000
    try:
        if config.seed_nodes:
            log.info("asking %s which cluster to join", ", ".join(map(str, config.seed_nodes)))
            outcome = await join(
                me,
                peers=peers,
                transport=transport,
                seeds=config.seed_nodes,
                own=[config.advertise or config.peer],
                entropy=entropy,
                pause=asyncio.sleep,
            )
            if isinstance(outcome, JoinAnswer):
                answer = outcome
            else:
                # No seed has a cluster, and the outcome is the set of other nodes that wait to join.
                are_others_waiting = bool(outcome)
        if rejoin_ms and answer is None:
            log.info("waiting up to %d ms for members of this node's previous cluster to connect", rejoin_ms)
            answer = await _rejoin(me, peers, callers, rejoin_until_s)
    finally:
        await transport.stop()
    if answer is None:
        # If other nodes are waiting to join, wait for a layout with them. Alone, the founder would
        # acknowledge writes that have only one copy.
        return msgspec.structs.replace(record, await_layout=config.await_layout or are_others_waiting), {}
    record = identity.joined(
        # Only a founder waits for a first layout.
        msgspec.structs.replace(record, await_layout=False),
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
        warn_of_lost_directory(open_members(stored), NodeId(record.node_id), config.data_directory)
    return record, stored


async def _rejoin(me: NodeId, peers: Peers, callers: list[Identity], until_s: float) -> JoinAnswer | None:
    """Ask the nodes that dial this one for their cluster. Returns None if none has it as a member."""
    # The IDs of clusters that do not know this node. A caller with an empty ID has no cluster itself.
    unrelated = {""}
    has_warned = False
    while True:
        members = {peer.node: peer.cluster_id for peer in callers if peer.cluster_id not in unrelated}
        if asyncio.get_running_loop().time() >= until_s:
            if not members:
                return None
            # This node may belong to a caller's cluster, so it founds no other, even if that caller has died.
            if not has_warned:
                has_warned = True
                log.warning(
                    "still waiting for %s, which connected earlier, to say whether this node is in its "
                    "cluster. If that cluster is gone, restart this node",
                    ", ".join(sorted(members)),
                )
        for caller, cluster_id in members.items():
            with suppress(Unavailable):
                answer = await ask_to_join(me, peers, caller)
                if me in open_members(answer.stored()).present():
                    return answer
                unrelated.add(cluster_id)
        await asyncio.sleep(_POLL_S)


def warn_of_lost_directory(members: MemberTable, node: NodeId, directory: str) -> None:
    """Warn if a node starts on an empty directory, although the cluster knows it as a member.

    Its disk may just not be mounted. The old data is refused once the node has served without it.
    """
    known = members.get(node)
    if known is not None and known.state == "alive":
        log.warning(
            "%s is empty, but node %s previously had another data directory. Its data will be copied from "
            "the other nodes, and the old directory will be rejected from now on. If its disk is just not "
            "mounted, stop the node at once",
            directory,
            node,
        )


def has_identity_record(config: NodeConfig, files: Files) -> bool:
    """True for a data directory that a node has used before."""
    if config.storage.engine == "memory":
        return False
    return files.exists(f"{config.data_directory}/{identity.FILE_NAME}")
