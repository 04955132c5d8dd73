"""Surveys keys before an import: the limits they exceed, their size, and job queues that use them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from sadik.api.http.routes.line_format import RECORD_BYTES, check_elements, check_length
from sadik.cli.output import tables
from sadik.cli.remote import Remote, bucket_path
from sadik.commands.handlers.streams.stream_state import stream_items
from sadik.config import SETTINGS
from sadik.errors import LimitReached
from sadik.features.capacity import shortage_of
from sadik.node.usage import NodeCapacity
from sadik.rdb import RdbHash, RdbKey, RdbList, RdbSet, RdbSortedSet, RdbStream
from sadik.shell import quoted

_VALUE_BYTES_MAX: Final[int] = SETTINGS["value_bytes_max"].default
_QUEUES: Final = re.compile(
    rb"(?P<BullMQ>bull:)|(?P<RQ>rq:)|(?P<Dramatiq>dramatiq:)|(?P<Celery>_kombu\.binding\.|unacked(_index)?$)"
    rb"|(?P<Sidekiq>stat:processed$)|(?P<Laravel>[\w-]*queues:[^:]+:(notify|delayed|reserved)$)"
)
"""The default keys of job queues that use unrelated keys in one script or transaction."""
TOGETHER_ADVICE: Final = (
    "it accesses unrelated keys atomically. If the cluster has more nodes than replicas, or multi-process "
    "nodes, set together=true on the bucket before migrating (docs/transactions.md)"
)


class KeySurvey:
    """Checks keys as a node would, and adds them up.

    Attributes:
        records, size: The records that the keys become, and their stored bytes.
        queues: By bucket, the name of a job queue whose keys it has without tags.
    """

    def __init__(self, value_bytes_max: int = _VALUE_BYTES_MAX) -> None:
        self.keys = self.records = self.size = 0
        self.bucket_sizes = Counter[bytes]()
        self.queues: dict[bytes, str] = {}
        self._value_bytes_max = value_bytes_max

    def add(self, bucket: bytes, found: RdbKey) -> str:
        """Count a key, or return the reason why a node would refuse it."""
        names, values = _elements_of(found)
        try:
            check_length("a key", found.key)
            if isinstance(found.value, bytes):
                check_length("a value", found.value, self._value_bytes_max)
            else:
                check_elements(bucket, found.key, names, values, self._value_bytes_max)
        except LimitReached as error:
            return str(error)
        size = (
            len(found.value)
            if isinstance(found.value, bytes)
            else sum(map(len, names)) + sum(map(len, values))
        )
        self.count(bucket, found.key, max(len(names), len(values)), size)
        if b"{" not in found.key and (queue := _QUEUES.match(found.key)):
            self.queues.setdefault(bucket, str(queue.lastgroup))
        return ""

    def count(self, bucket: bytes, key: bytes, elements: int, size: int) -> None:
        """Count a key with the number of its elements, and the bytes of their names and of its values."""
        stored = size + (1 + elements) * (RECORD_BYTES + len(key))
        self.keys, self.records, self.size = self.keys + 1, self.records + 1 + elements, self.size + stored
        self.bucket_sizes[bucket] += stored


def _elements_of(redis_key: RdbKey) -> tuple[list[bytes], list[bytes]]:
    """The names and the values of a key's elements. Those that are always short may be missing."""
    match redis_key.value:
        case RdbSet(members):
            return [*members], []
        case RdbSortedSet(scores):
            return [*scores], []
        case RdbHash(fields, _):
            return [*fields], [*fields.values()]
        case RdbList(items):
            return [], [*items]
        case RdbStream():
            records = dict(stream_items(redis_key.value, 0))
            return [*records], [*records.values()]
    return [], []


def value_limit_in(overview: Mapping[str, Any]) -> int:
    """The longest value that all nodes take. Earlier versions do not tell their limit."""
    reports = [node["report"] for node in overview["nodes"] if node["report"] is not None]
    return int(min(report["status"].get("value_bytes_max", _VALUE_BYTES_MAX) for report in reports))


def shortages(
    survey: KeySurvey, overview: Mapping[str, Any], layout: Mapping[str, Any], part: float = 0
) -> Iterator[str]:
    """One sentence for each node that lacks capacity for its share of the keys, if all are new.

    Args:
        part: The fraction of the keys that the survey covers, if it is only a sample. The estimate is then a
            lower bound: it assumes that the keys replace all of a node's data, as in a repeated import.
    """
    shares = {node["node"]: node["partitions"] / layout["partitions"] for node in layout["nodes"]}
    for node in overview["nodes"]:
        if (report := node["report"]) is not None and (share := shares.get(node["node"])):
            status = report["status"]
            limit = status.get("memory_max_bytes", 0)
            capacity = NodeCapacity(
                status["engine"], report["memory_bytes"], limit, report["disk_free_bytes"]
            )
            if part:
                share = max(0.0, share / part - status["live_bytes"] / max(1, survey.size))
            if shortage := shortage_of(capacity, share * survey.records, share * survey.size):
                yield f"node {node['node']} {shortage}"


def quota_shortages(survey: KeySurvey, remote: Remote) -> Iterator[str]:
    """A sentence for each quota that the keys would exceed, if all of them are new. Raises RemoteError."""
    for bucket, size in survey.bucket_sizes.items():
        properties = remote.get(bucket_path(bucket))
        use = properties.get("use", {})
        if survey.size > (left := use.get("user_bytes_left", survey.size)):
            needed = tables.size(survey.size)
            yield f"the keys would take about {needed}, and your user's quota has {tables.size(left)} left"
            return
        limit, held = properties.get("bytes_max"), use.get("bytes", 0)
        if limit and held + size > limit:
            effect = ", so it would evict keys" if properties.get("evict") else ""
            yield (
                f"bucket {quoted(bucket)} would hold about {tables.size(held + size)}, and its quota "
                f"(bytes_max) is {tables.size(limit)}{effect}"
            )
