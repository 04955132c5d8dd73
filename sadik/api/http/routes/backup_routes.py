"""Routes for ``sadik backup``, ``restore``, ``export`` and ``import``.

They serve this node's files, restore version sets and users, and read and write keys as lines of JSON.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Final

import msgspec

from sadik.api.http.documents.backups import Imported
from sadik.api.http.protocol.bodies import BYTES, LINES
from sadik.api.http.protocol.paths import parse_number, parse_query
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes.endpoint import Body, Request, RequestBody, json_response
from sadik.api.http.routes.line_format import LINE_BYTES_MAX
from sadik.api.http.routes.services import Backups, Services
from sadik.errors import InvalidRequest
from sadik.features.backups import relay
from sadik.features.backups.config_restore import RestoredConfig

CURSOR_HEADER: Final = "X-Sadik-Cursor"
"""The header with the cursor of the next page, if there is one."""
ORDER_HEADER: Final = "X-Sadik-Order"
"""The header with ``Lines.key_order``."""


class CheckpointOrder(RequestBody, frozen=True):
    """A request for a checkpoint of one log.

    Attributes:
        of: ``log`` for the node's data, or ``hints``.
        process: Name of the member that is asked, to which the request is relayed. A node with several
            processes needs it.
        checkpoint: Name of a checkpoint that was pending. The node then waits for this one, and makes none.
    """

    of: Annotated[str, msgspec.Meta(extra_json_schema={"enum": ["log", "hints"]})]
    process: str = ""
    checkpoint: str = ""


class ConfigOrder(RequestBody, frozen=True):
    """A request to add the users and cluster settings of a backup that the cluster has never had.

    Attributes:
        users, settings: The backup's user table, in the internode format.
        adds_users: By default, only a cluster without users of its own gets users.
    """

    users: bytes
    settings: bytes
    adds_users: bool | None = None


def _transfer_bytes_max(services: Services) -> int:
    return services.limits.transfer_bytes_max


def _import_bytes_max(services: Services) -> int:
    bytes_max = services.limits.transfer_bytes_max
    return bytes_max if services.backups is None else services.backups.lines_bytes_max(bytes_max)


CHECKPOINT_ORDER: Final = Body(CheckpointOrder, bytes_max=_transfer_bytes_max, is_audited=False)
CONFIG_ORDER: Final = Body(ConfigOrder, bytes_max=_transfer_bytes_max, is_audited=False)
PACKET: Final[Body[None]] = Body(None, BYTES, _transfer_bytes_max)
JSON_LINES: Final[Body[None]] = Body(
    None, LINES, _import_bytes_max, lambda body: (body.count(b"\n") + 1, True)
)


# Checkpoints.


async def hold_checkpoint(request: Request[CheckpointOrder]) -> Response:
    """Create a checkpoint of this node's data files.

    The files are pinned until the DELETE, or until ten minutes pass without a read.
    """
    backups = _backups(request)
    request.parameters()
    order = request.document()
    if not order.checkpoint and not order.process and backups.processes.names():
        raise InvalidRequest(
            "the 'process' field is required for a multi-process node; upgrade `sadik backup` to this "
            "node's version"
        )
    step = relay.AwaitCheckpoint(order.checkpoint) if order.checkpoint else relay.MakeCheckpoint(order.of)
    return json_response(await backups.relay.run(order.process, step), no_cache=False)


async def read_checkpoint(request: Request[None]) -> Response:
    """Read a file of a checkpoint."""
    backups, given = _backups(request), request.parameters("checkpoint", "file", "offset", optional="process")
    step = relay.ReadCheckpoint(given["checkpoint"], given["file"], parse_number(given["offset"], "offset"))
    return Response(200, {"Content-Type": BYTES}, await backups.relay.run(given["process"], step))


async def release_checkpoint(request: Request[None]) -> None:
    """Release a checkpoint."""
    backups, given = _backups(request), request.parameters("checkpoint", optional="process")
    await backups.relay.run(given["process"], relay.ReleaseCheckpoint(given["checkpoint"]))


# Restores.


async def restore(request: Request[None]) -> Response:
    """Merge version sets of a backup on all replicas of their keys.

    The body is a packet in the internode format. The request is idempotent. A request with cluster_id and
    no body begins a restore, and gets its warnings.
    """
    return json_response(await _restore(_backups(request), request), no_cache=False)


async def _restore(backups: Backups, request: Request[None]) -> bytes:
    """Run a step of a restore, and return the encoded document ``Restored``."""
    given, body = dict(parse_query(request.query)), request.body
    if given == {"exact": "1"}:
        return msgspec.json.encode(await backups.restoring.write_strong(body))
    process = "" if body else given.pop("process", "")
    if given.keys() - {"cluster_id", "made_ms"}:
        raise InvalidRequest(
            f"invalid query parameters for {request.template}: expected exact=1, or cluster_id and made_ms"
        )
    cluster_id, made_ms = given.get("cluster_id", ""), parse_number(given.get("made_ms", "0"), "made_ms")
    if given and not body:
        return await backups.relay.run(process, relay.BeginRestore(cluster_id, made_ms))
    return msgspec.json.encode(await backups.restoring.merge(body, cluster_id, made_ms))


async def restore_config(request: Request[ConfigOrder]) -> RestoredConfig:
    """Add the users and cluster settings of a backup.

    Existing users, removed users and existing settings are unchanged.
    """
    backups = _backups(request)
    request.parameters()
    order = request.document()
    restored = await backups.config.restore(order.users, order.settings, order.adds_users)
    # The audit log gets the names of restored users, and not the hashes in the request.
    request.audited = msgspec.json.encode(restored)
    return restored


# Exports and imports.


async def export_keys(request: Request[None]) -> Response:
    """Export keys and their values as JSON Lines."""
    lines, bucket = _backups(request).lines, request.bucket
    cursor = request.parameters("cursor")["cursor"] if request.query else "0"
    # A cursor with a colon comes from a client that accepts pages which end inside a collection.
    number, takes_parts, within = cursor.partition(":")
    if not takes_parts:
        found, following = await lines.page(bucket, parse_number(number, "cursor"))
    elif re.fullmatch("([0-9a-f]{2})*", within):
        found, following, position = await lines.part(
            bucket, parse_number(number, "cursor"), bytes.fromhex(within)
        )
        within = position.hex()
    else:
        raise InvalidRequest("invalid export cursor")
    headers = {"Content-Type": LINES, ORDER_HEADER: lines.key_order(bucket)}
    if following or within:
        headers[CURSOR_HEADER] = f"{following}{takes_parts}{within}"
    return Response(200, headers, found)


async def import_keys(request: Request[None]) -> Imported:
    """Import keys from JSON Lines.

    A line replaces the values of its key, or adds elements to a collection. A problem names its ``line``,
    from 1: earlier keys are written, and later keys may be. Consecutive lines of a collection are written
    together. A body may be sent in parts, as an upload.
    """
    backups, bucket, body = _backups(request), request.bucket, request.body
    if not request.query:
        return await backups.lines.write(bucket, body)
    given, importer = request.parameters("upload", "offset", optional="last"), backups.lines.importer
    upload, offset = importer.upload(bucket, given["upload"]), parse_number(given["offset"], "offset")
    if parse_number(given["last"] or "0", "last"):
        return await importer.write(bucket, body, upload, offset, backups.lines_bytes_max(LINE_BYTES_MAX))
    await upload.store(offset, body, importer.clock.wall_ms())
    return {"lines": 0, "expired": 0}


async def delete_upload(request: Request[None]) -> None:
    """Delete the stored parts of an upload, which otherwise expire after five minutes."""
    importer = _backups(request).lines.importer
    await importer.upload(request.bucket, request.parameters("upload")["upload"]).delete()


def _backups(request: Request[Any]) -> Backups:
    if request.services.backups is None:
        raise ProblemError(404, "NOCLUSTER", "this server does not provide backups")
    return request.services.backups
