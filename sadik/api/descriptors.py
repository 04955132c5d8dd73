"""Fits the connection limits to the limit on open files, so that storage always has file descriptors.

If a flood of connections used up the process's descriptors, the log could not open its next segment. The node
therefore raises the limit as far as the system allows, and accepts fewer connections if that is not enough
for the configured number.
"""

from __future__ import annotations

import dataclasses
import logging
from typing import Final

from sadik.config import NodeConfig
from sadik.env.platforms import raise_open_files

log = logging.getLogger("sadik.descriptors")

RESERVE: Final = 64
"""Descriptors for everything but connections: segments, listeners, the event loop."""


def raise_limit(config: NodeConfig) -> NodeConfig:
    """Raise the soft limit to what ``config`` needs; returns ``config`` with as many connections as fit."""
    needed = config.resp.connections_max + config.http.connections_max + RESERVE
    return fit(config, raise_open_files(needed))


def fit(config: NodeConfig, descriptors: int) -> NodeConfig:
    """Return ``config`` with its connection limits lowered to fit ``descriptors``.

    If they must be lowered, HTTP gets at most an eighth of the available descriptors.
    """
    available = descriptors - RESERVE
    if config.resp.connections_max + config.http.connections_max <= available:
        return config
    http = max(1, min(config.http.connections_max, available // 8))
    resp = max(1, min(config.resp.connections_max, available - http))
    log.warning(
        "the open file limit is %d: accepting at most %d Redis and %d HTTP connections",
        descriptors,
        resp,
        http,
    )
    return dataclasses.replace(
        config,
        resp=dataclasses.replace(config.resp, connections_max=resp),
        http=dataclasses.replace(config.http, connections_max=http),
    )
