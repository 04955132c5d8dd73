"""``sadik restore``: sends a backup's records to a cluster, which merges them with its own data.

The command sets the bucket properties first. It then sends packets of eventually consistent data, of hints,
and of strongly consistent data, in this order, and finally the users and settings. Merging is idempotent, so
a packet or a whole restore can be repeated.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from itertools import chain
from typing import Any, Final

import click
import msgspec
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

from sadik.api.http.protocol.bodies import ONLY_UNSET_HEADER, decode_properties, properties_document
from sadik.api.http.protocol.paths import escape
from sadik.backup.directory import origin_of
from sadik.backup.merging import Merged, hinted_packets
from sadik.cli.backup.commands import BackupDirectory, reading_backup, reporting_errors
from sadik.cli.backup.member_access import access_to
from sadik.cli.backup.restore_config import config_lines, config_warnings, restore_config
from sadik.cli.backup.restore_counts import RestoreCounts
from sadik.cli.backup.restore_packets import BODY_BYTES_MAX, halves, items_in, key_name, without_keys
from sadik.cli.buckets import CONVERSION_S
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.node.buckets.bucket import Bucket, spare_of
from sadik.node.buckets.properties import PLACEMENT_PROPERTIES
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.plurals import counted
from sadik.shell import quoted
from sadik.storage.engine import Engine

_PACKETS_PER_NODE: Final = 2
"""The packets in flight to each node. With two, a node merges one while it receives the next."""
_PLACEMENT_FLAGS: Final = tuple(name for name in PLACEMENT_PROPERTIES if name != "partition")
_REBALANCING_TIMEOUT_S: Final = 60.0
"""The longest wait for the rebalancing that a bucket's new N has started."""
_POLL_S: Final = 0.1
_WITHOUT_ORIGIN: Final = "no parameters"
"""The error text of an older node that rejects the origin query. It purges tombstones by age only."""
_CONSISTENT: Final[dict[str, object]] = {"exact": 1}
_JSON: Final = {"Content-Type": "application/json"}
_BYTES: Final = {"Content-Type": "application/octet-stream"}

Packets = Iterator[tuple[int, bytes]]
"""Packets of version sets, each with its number of records."""


@dataclass
class RestoreRun:
    """One run of ``sadik restore``: sends the packets, and counts the results.

    Attributes:
        origin: The cluster and the time of the backup, as a query. Without it the cluster takes all records.
        relayed: The parameters by which the first remote reaches each node, if the nodes have no remotes.
        counts: The sums of the nodes' answers.
        failure: The error that has ended the run.
        body_bytes_max: Larger packets are split. It shrinks when a proxy refuses a body.
        oversized: The keys with a record that no request can carry through the proxy.
    """

    remotes: list[Remote]
    origin: dict[str, object] | None = None
    relayed: Sequence[dict[str, str]] = ()
    counts: RestoreCounts = field(default_factory=RestoreCounts)
    failure: RemoteError | None = None
    body_bytes_max: int = BODY_BYTES_MAX
    oversized: set[bytes] = field(default_factory=set)

    def warnings(self, buckets: BucketRegistry) -> list[str]:
        """The reasons why keys that were deleted after the backup may come back. Raises RemoteError."""
        if self.origin is None:
            return ["with --all, keys that were deleted after the backup may come back"]
        warnings: list[str] = []
        is_first = True
        nodes = [(self.remotes[0], route) for route in self.relayed] or [
            (remote, {}) for remote in self.remotes
        ]
        for remote, relayed in nodes:
            try:
                answer = remote.parsed(
                    remote.ask("POST", "/v1/restore", query=self.origin | relayed, headers=_BYTES, body=b"")
                )
                warnings += answer["warnings"]
                is_first &= answer["is_first"]
            except RemoteError as error:
                if HTTPStatus.BAD_REQUEST < error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                    raise
                is_first = False
                if error.status == HTTPStatus.BAD_REQUEST:
                    warnings.append("a node runs an older version, so deleted keys of caches may come back")
        warnings += [
            _deletes_come_back(name)
            for name in buckets.listed()
            if buckets.get(name).is_strong and not is_first
        ]
        return list(dict.fromkeys(warnings))

    async def send(
        self, packets: Packets, shown: Any, *, is_consistent: bool = False, is_hinted: bool = False
    ) -> None:
        """Send packets to all nodes in turn, some at once. Raises RemoteError.

        Args:
            is_consistent: The packets are of strongly consistent buckets, and are sent one at a time.
            is_hinted: The packets are of hints, which mostly repeat keys of the data.
        """
        queue = asyncio.Semaphore(1 if is_consistent else _PACKETS_PER_NODE * len(self.remotes))
        query = _CONSISTENT if is_consistent else self.origin
        addresses = deque(remote.address for remote in self.remotes)
        async with asyncio.TaskGroup() as group:
            for _, packet in packets:
                await queue.acquire()
                if self.failure is not None:
                    break
                shown()
                task = group.create_task(
                    self._send_one(self.remotes[0].at(*addresses), packet, query, is_hinted)
                )
                task.add_done_callback(lambda task: queue.release())
                addresses.rotate(-1)
        if self.failure is not None:
            raise self.failure

    async def _send_one(
        self, remote: Remote, packet: bytes, query: dict[str, object] | None, is_hinted: bool
    ) -> None:
        """Send a packet until a node accepts it. A retry is safe, because merging is idempotent."""
        ask = partial(remote.ask, "POST", "/v1/restore", headers=_BYTES, idempotent=True)
        is_consistent, waiting = query is _CONSISTENT, [packet]
        try:
            while waiting and self.failure is None:
                packet = waiting.pop()
                if is_consistent and self.oversized:
                    # A collection that lacks an element must stay unfinished, so a rerun completes it.
                    packet, removed = without_keys(packet, self.oversized)
                    self.counts.refuse(removed)
                    if not packet:
                        continue
                if len(packet) > self.body_bytes_max and (
                    parts := halves(packet, is_consistent=is_consistent)
                ):
                    waiting += reversed(parts)
                    continue
                try:
                    answer = await asyncio.to_thread(ask, query=query, body=packet)
                    self.counts.add(remote.parsed(answer), is_hinted=is_hinted)
                except RemoteError as error:
                    if query and query is self.origin and _WITHOUT_ORIGIN in str(error):
                        query = None
                        waiting.append(packet)
                    elif error.is_from_proxy and error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                        waiting += self._on_too_large(packet, error, is_consistent=is_consistent)
                    else:
                        raise
        except RemoteError as error:
            self.failure = self.failure or error
            remote.stop_retrying()
        except asyncio.CancelledError:
            remote.stop_retrying()
            raise

    def _on_too_large(self, packet: bytes, error: RemoteError, *, is_consistent: bool) -> list[bytes]:
        """Handle a proxy's 413. Returns the packets to send instead, the first one last."""
        if parts := halves(packet, is_consistent=is_consistent):
            self.body_bytes_max = min(self.body_bytes_max, len(packet) * 3 // 4)
            return [*reversed(parts)]
        name = key_name(items_in(packet)[0])
        self.oversized.add(name)
        bucket, key = name[1 : 1 + name[0]], name[3 + name[0] :]
        self.counts.refuse(
            1, f"key {quoted(key)} of bucket {quoted(bucket)} needs {len(packet):,} bytes: {error}"
        )
        return []


@click.command(cls=RemoteCommand, short_help="Merge a backup into the cluster.")
@click.argument("directory", metavar="DIR", type=BackupDirectory())
@click.option(
    "--all",
    "takes_all",
    is_flag=True,
    help="Also merge old records that the cluster may have deleted. Deleted keys may reappear.",
)
@click.option(
    "--users/--no-users",
    "adds_users",
    default=None,
    help="Add the backup's users that the cluster has never had. Default: only if it has none of its own.",
)
@click.pass_obj
def restore(
    session: CliSession, directory: str, takes_all: bool = False, adds_users: bool | None = None
) -> int:
    """Merge the backup in DIR into the running cluster.

    DIR can also be a stopped node's data directory. The cluster does not need the same nodes, or the same
    number of nodes, as the original.

    Newer data is kept, and keys deleted or flushed after the backup stay deleted. A strongly consistent
    bucket keeps its existing keys and receives all others, including deleted ones. The command warns you
    first whenever deleted keys may reappear. To undo a flush or other mistakes, use `sadik import DIR`.

    The cluster also gets the users, tokens and settings that it has never had. Existing ones are never
    changed, and removed users stay removed.

    A restore is safe to repeat. It exits with 1 if the backup is corrupt or any data was rejected, but still
    merges all readable data.
    """
    members = session.remote.get("/v1/members")["members"]
    access = access_to(session, members, session.remote.get("/v1/status")["cluster_id"])
    with reporting_errors(directory), reading_backup(session, directory) as contents:
        merged, hints, damages = contents.merged, contents.hints, contents.damages
        cluster_id, made_ms = origin_of(SystemFiles(), directory, merged.engines[0])
        origin: dict[str, object] = {"cluster_id": cluster_id, "made_ms": made_ms}
        relayed = [parameters for parameters in map(access.relayed, access.remotes) if parameters]
        run = RestoreRun(access.entry_points(), None if takes_all else origin, relayed)
        for warning in (warnings := run.warnings(merged.buckets)):
            session.note(warning, "yellow")
        set_buckets(session, merged.buckets)
        converted, strong = converted_since(session, merged.buckets, cluster_id), merged.strong
        for name in [bucket for bucket in converted if not merged.buckets.get(bucket).is_strong]:
            warnings.append(_deletes_come_back(name))
            session.note(warnings[-1], "yellow")
        packets, hinted, pieces = packets_for(merged, hints, converted)
        columns = [TextColumn("restoring"), BarColumn(), TaskProgressColumn(), TimeRemainingColumn()]
        console = people(stderr=True)
        hidden = session.as_json or not console.is_terminal
        with Progress(*columns, console=console, transient=True, disable=hidden) as progress:
            task = progress.add_task("", total=1.0)
            asyncio.run(run.send(packets, lambda: progress.update(task, completed=merged.position)))
            asyncio.run(run.send(hinted, lambda: None, is_hinted=True))
            asyncio.run(
                run.send(pieces, lambda: progress.update(task, completed=strong.position), is_consistent=True)
            )
        # Users come last, so that applications cannot log in to a half-restored cluster.
        config = restore_config(session.remote, merged.engines, adds_users)
    gaps = [*map(str, strong.gaps), *half_converted(merged.buckets)]
    unreadable = len(merged.unreadable | strong.unreadable)
    document = {
        **run.counts.document(),
        **config,
        "unreadable": unreadable,
        "gaps": gaps,
        "warnings": warnings,
        "damages": [damage._asdict() for damage in damages],
    }
    session.show(document, run.counts.summary(), *config_lines(config))
    for text in (*run.counts.left_out(directory, merged.buckets.listed()), *config_warnings(config)):
        session.note(text, "yellow")
    for gap in gaps:
        session.note(gap, "red")
    if unreadable:
        what = counted(unreadable, "key")
        session.note(f"{what} cannot be read from any copy of the backup", "red")
    for reason in run.counts.reasons:
        session.note(reason, "red")
    if run.counts.refused:
        session.note(f"{counted(run.counts.refused, 'record')} refused", "red")
    if damages:
        session.note("the backup is damaged: data that had no other replica is missing", "red")
    return 1 if run.counts.refused or damages or gaps else 0


def packets_for(merged: Merged, hints: list[Engine], converted: list[bytes]) -> tuple[Packets, ...]:
    """Return the packets of eventually consistent buckets, of hints, and of strongly consistent buckets.

    The buckets in ``converted`` have changed their consistency mode since the backup, so their records are
    converted to the other form.
    """
    now_eventual, now_ms = (
        [name for name in converted if merged.buckets.get(name).is_strong],
        SystemClock().wall_ms(),
    )
    now_strong = [merged.as_strong(name, now_ms) for name in converted if name not in now_eventual]
    hinted = [hinted_packets(engine, merged) for engine in hints]
    eventual = chain(merged.packets(), *map(merged.strong.plain_packets, now_eventual))
    return eventual, chain(*hinted), chain(merged.strong.packets(now_eventual), *now_strong)


def converted_since(session: CliSession, buckets: BucketRegistry, cluster_id: str) -> list[bytes]:
    """The buckets whose consistency mode has changed since the backup, if it is of this cluster."""
    if session.remote.get("/v1/status").get("cluster_id") != cluster_id:
        return []
    known = {name: session.remote.get(f"/v1/buckets/{escape(name)}") for name in buckets.listed()}
    return [
        name
        for name, properties in known.items()
        if bool(properties.get("consistent")) != buckets.get(name).is_strong
    ]


def _deletes_come_back(name: bytes) -> str:
    return (
        f"bucket {quoted(name)} is strongly consistent and keeps no tombstones, "
        "so keys that were deleted after the "
        "backup come back"
    )


def half_converted(buckets: BucketRegistry, names: Iterable[bytes] = ()) -> Iterator[str]:
    """Describe the buckets, by default all, that were being filled from a spare one when a node stopped."""
    for name in names or buckets.by_name:
        if (conversion := buckets.get(name).conversion) is not None and conversion.are_keys_in_spare:
            spare = quoted(spare_of(name))
            yield (
                f"bucket {quoted(name)} was being converted when the backup was taken, and may be missing "
                f"keys: export them from {spare}"
            )


def set_buckets(session: CliSession, buckets: BucketRegistry) -> None:
    existing = set(session.remote.get("/v1/buckets")["buckets"])
    for name in buckets.listed():
        # A removed bucket stays removed, unless it was strongly consistent: its deleted keys are restored.
        set_bucket(
            session, buckets.get(name), creates=buckets.is_strong(name) and escape(name) not in existing
        )


def set_bucket(session: CliSession, bucket: Bucket, *, creates: bool) -> None:
    """Give a bucket the properties of the backup, unless the cluster has set its own.

    The cluster may refuse some, for example if it has other sites.

    A bucket gets the backup's key placement and consistency mode only while it has no keys, because its
    clients may rely on the current ones.

    Args:
        creates: The bucket does not exist, and gets the properties even if it was removed.
    """
    name, wanted = bucket.name, bucket.properties
    if wanted == BucketProperties():
        return
    known = decode_properties(session.remote.ask("GET", f"/v1/buckets/{escape(name)}").body)
    placement = {
        flag: True for flag in _PLACEMENT_FLAGS if getattr(wanted, flag) and not getattr(known, flag)
    }
    if wanted.consistent and not known.consistent:
        placement |= {"tags": bool(wanted.tags), "slots": bool(wanted.slots)}
    otherwise = (
        "stays eventually consistent"
        if "consistent" in placement
        else f"is restored without {' and '.join(placement)}"
    )
    refusal = (
        f"bucket {quoted(name)} {otherwise}: it already has keys in this cluster"
        if placement and _has_keys(session, name)
        else ""
    )
    change = partial(_change, session, name, only_unset=not creates)
    if not (refusal and "consistent" in placement):
        _set_ordinary(session, name, wanted, known, change)
    if refusal:
        session.note(refusal, "yellow")
    elif placement:
        change(placement, otherwise)


def _set_ordinary(
    session: CliSession,
    name: bytes,
    wanted: BucketProperties,
    known: BucketProperties,
    change: Callable[[Document, str], None],
) -> None:
    ordinary, own = _without_placement(wanted), _without_placement(known)
    if own == BucketProperties() != ordinary:
        verb = "keeps" if wanted.consistent else "gets"
        document = properties_document(ordinary)
        # A cluster that lacks the resolver or the home site must still get the other properties.
        optional = {
            property_name: document.pop(property_name)
            for property_name in ("resolver", "home")
            if property_name in document
        }
        change(document, f"{verb} the default properties")
        for property_name, value in optional.items():
            change({property_name: value}, f"is restored without its {property_name}")
    elif ordinary not in (own, BucketProperties()):
        session.note(f"bucket {quoted(name)} keeps its current properties in this cluster", "yellow")


def _without_placement(properties: BucketProperties) -> BucketProperties:
    """Properties without those that a conversion changes. ``updates=one`` comes again by itself."""
    unset = dict.fromkeys(
        [*PLACEMENT_PROPERTIES, *["updates"] * (properties.updates == "one")], msgspec.UNSET
    )
    return msgspec.structs.replace(properties, **unset)


def _has_keys(session: CliSession, name: bytes) -> bool:
    query: dict[str, object] = {"count": 1}
    while True:
        page = session.remote.parsed(session.remote.ask("GET", f"/v1/kv/{escape(name)}", query=query))
        if page["keys"] or page["cursor"] is None:
            return bool(page["keys"])
        query["cursor"] = page["cursor"]


def _change(
    session: CliSession, name: bytes, document: Document, otherwise: str, *, only_unset: bool
) -> None:
    """Change the properties of a bucket. If the cluster refuses, print a warning with ``otherwise``.

    A change of N starts rebalancing, during which the cluster refuses some changes. A refused change is
    therefore retried once, after waiting for rebalancing to end.
    """
    path, body = f"/v1/buckets/{escape(name)}", msgspec.json.encode(document)
    headers = _JSON | {ONLY_UNSET_HEADER: "true"} if only_unset else _JSON
    for is_last in (False, True):
        try:
            reply = session.remote.ask("PATCH", path, headers=headers, body=body, timeout_s=CONVERSION_S)
        except RemoteError as error:
            if error.status != 400:
                raise
            if is_last:
                session.note(f"bucket {quoted(name)} {otherwise}: {error}", "yellow")
            else:
                asyncio.run(_wait_for_moves(session.remote))
        else:
            result = session.remote.parsed(reply)
            if kept := [
                key for key, value in document.items() if (result.get(key) or None) != (value or None)
            ]:
                text = f"bucket {quoted(name)} is restored without the backup's {', '.join(kept)}"
                session.note(f"{text}: it has been changed or removed in this cluster", "yellow")
            return


async def _wait_for_moves(remote: Remote) -> None:
    for _ in range(round(_REBALANCING_TIMEOUT_S / _POLL_S)):
        if (await asyncio.to_thread(remote.get, "/v1/layout"))["step"] == "settled":
            return
        await asyncio.sleep(_POLL_S)


COMMANDS: Final[tuple[click.Command, ...]] = (restore,)
