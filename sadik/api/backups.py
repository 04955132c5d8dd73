"""Builds the services behind a node's backup routes."""

from __future__ import annotations

import os

from sadik.api.full_node import FullNode
from sadik.api.http.routes.line_export import Lines
from sadik.api.http.routes.services import Backups
from sadik.api.resp.server import RespServer
from sadik.env.entropy import Entropy
from sadik.env.files import Files
from sadik.env.worker import Worker
from sadik.features.backups.checkpoints import Checkpoints, NodeLog
from sadik.features.backups.config_restore import ConfigRestorer
from sadik.features.backups.newer_keys import NewerKeys
from sadik.features.backups.relay import BackupRelay
from sadik.features.backups.restoring import RestoreService
from sadik.ids import NodeId
from sadik.node.throttle import Throttle


def backups_of(node: FullNode, resp: RespServer, files: Files, entropy: Entropy, worker: Worker) -> Backups:
    """The backup services of a node. Stop their checkpoints before the node is closed."""
    checkpoints = Checkpoints(
        os.path.abspath(node.config.data_directory),
        {"log": NodeLog(node.engine, node.sync), "hints": NodeLog(node.hint_engine, node.hint_sync)},
        identity=node.identity,
        files=files,
        clock=node.clock,
        entropy=entropy,
        worker=worker,
        throttle=Throttle(node.throttle_controller),
        conversions=node.pauses.conversion_tag,
    )
    restoring = RestoreService(
        me=NodeId(node.identity.node_id),
        store=node.store,
        view=lambda: node.members.view,
        peers=node.peers,
        sync=node.sync,
        throttle=Throttle(node.throttle_controller),
        writing=node.pauses.writing,
        strong=node.strong_records,
        proofs=node.proofs,
        newer=NewerKeys(node.store, node.peers),
        cluster_id=node.identity.cluster_id,
    )
    limit = node.config.limits.value_bytes_max
    lines = Lines(
        node.buckets,
        node.listing,
        resp.values,
        resp.run,
        resp.find_refused,
        node.clock,
        limit,
    )
    relay = BackupRelay(node.peers, node.members.present, checkpoints, restoring)
    config = ConfigRestorer(node, node.users, node.settings, has_secret=resp.logins.is_required)
    return Backups(
        checkpoints, restoring, lines, node.administration.processes, relay, config, node.store.memory
    )
