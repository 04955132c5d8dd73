"""Routes for ``sadik backup``, ``restore``, ``export`` and ``import``.

They serve this node's files, restore version sets and users, and read and write keys as lines of JSON.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec
from aiohttp import web

from sadik.api.http.protocol.paths import Route, Target, parse_query
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes.line_format import LINE_BYTES_MAX
from sadik.api.http.routes.operator_routes import RequestBody, decode
from sadik.errors import InvalidRequest
from sadik.features.backups import relay

if TYPE_CHECKING:
    from sadik.api.http.routes.line_export import Lines
    from sadik.features.backups.checkpoints import Checkpoints
    from sadik.features.backups.config_restore import ConfigRestorer
    from sadik.features.backups.restoring import RestoreService
    from sadik.features.processes.local_processes import LocalProcesses
    from sadik.node.data.memory import MemoryLimit

ROUTES: Final = (Route.CHECKPOINTS, Route.RESTORE, Route.RESTORE_CONFIG, Route.LINES)
CURSOR_HEADER: Final = "X-Sadik-Cursor"
"""The header with the cursor of the next page, if there is one."""
ORDER_HEADER: Final = "X-Sadik-Order"
"""The header with ``Lines.key_order``."""
_LINES_BYTES_MIN: Final = 16 << 20
"""An import body of this size is accepted however little memory is free."""
_JSON: Final = "application/json"
_BYTES: Final = "application/octet-stream"
_LINES: Final = "application/x-ndjson"
_TYPES: Final = {
    Route.CHECKPOINTS: _JSON,
    Route.RESTORE: _BYTES,
    Route.RESTORE_CONFIG: _JSON,
    Route.LINES: _LINES,
}
"""The content type of each route's POST. Browsers send none of these across sites without a preflight."""


class Backups(NamedTuple):
    """The parts of a node that answer these routes."""

    checkpoints: Checkpoints
    restoring: RestoreService
    lines: Lines
    siblings: LocalProcesses
    relay: relay.BackupRelay
    config: ConfigRestorer
    memory: MemoryLimit | None = None

    def lines_bytes_max(self, transfer_bytes_max: int) -> int:
        """The largest import body or line. Receiving it takes twice its size of the free memory."""
        if self.memory is None or not self.memory.bytes_max:
            return transfer_bytes_max
        free = self.memory.bytes_max - self.memory.used_bytes
        return min(transfer_bytes_max, max(_LINES_BYTES_MIN, free // 2))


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
        users, settings: The backup's table, as nodes send it to each other.
        adds_users: By default, only a cluster without users of its own gets users.
    """

    users: bytes
    settings: bytes
    adds_users: bool | None = None


async def answer(backups: Backups | None, target: Target, method: str, body: bytes) -> web.Response:
    """Answer a request for one of the routes.

    Raises:
        ProblemError: 404 without backups.
        SadikError: Any error of ``Checkpoints`` or ``RestoreService``.
    """
    if backups is None:
        raise ProblemError(404, "NOCLUSTER", "this server has no files to back up")
    if target.route is Route.LINES:
        return await _lines(backups, target, method, body)
    if target.route is Route.RESTORE:
        return await _restore(backups, target, body)
    if target.route is Route.RESTORE_CONFIG:
        _query(target)
        order = decode(body, ConfigOrder)
        return _document(await backups.config.restore(order.users, order.settings, order.adds_users))
    if method == "POST":
        return _json(await _checkpoint(backups, target, body))
    if method == "DELETE":
        given = _query(target, "checkpoint", optional="process")
        await backups.relay.run(given["process"], relay.ReleaseCheckpoint(given["checkpoint"]))
        return web.Response(status=204)
    given = _query(target, "checkpoint", "file", "offset", optional="process")
    step = relay.ReadCheckpoint(given["checkpoint"], given["file"], _number(given["offset"], "offset"))
    piece = await backups.relay.run(given["process"], step)
    return web.Response(body=piece, headers={"Content-Type": _BYTES})


async def _checkpoint(backups: Backups, target: Target, body: bytes) -> bytes:
    _query(target)
    order = decode(body, CheckpointOrder)
    if order.checkpoint:
        return await backups.relay.run(order.process, relay.AwaitCheckpoint(order.checkpoint))
    if not order.process and backups.siblings.names():
        raise InvalidRequest(
            "this node has several processes, and each has its own logs: name the process, or use the "
            "`sadik backup` of this version"
        )
    return await backups.relay.run(order.process, relay.MakeCheckpoint(order.of))


async def _restore(backups: Backups, target: Target, body: bytes) -> web.Response:
    given = dict(parse_query(target.query))
    if given == {"exact": "1"}:
        return _document(await backups.restoring.write_strong(body))
    process = "" if body else given.pop("process", "")
    if given.keys() - {"cluster_id", "made_ms"}:
        raise InvalidRequest(f"{target.route.template} takes exact=1, or cluster_id and made_ms")
    cluster_id, made_ms = given.get("cluster_id", ""), _number(given.get("made_ms", "0"), "made_ms")
    if given and not body:
        return _json(await backups.relay.run(process, relay.BeginRestore(cluster_id, made_ms)))
    return _document(await backups.restoring.merge(body, cluster_id, made_ms))


async def _lines(backups: Backups, target: Target, method: str, body: bytes) -> web.Response:
    lines = backups.lines
    if method == "POST":
        return _document(
            await (_upload(backups, target, body) if target.query else lines.write(target.bucket, body))
        )
    if method == "DELETE":
        await lines.importer.upload(target.bucket, _query(target, "upload")["upload"]).delete()
        return web.Response(status=204)
    cursor = _query(target, "cursor")["cursor"] if target.query else "0"
    number, takes_parts, within = cursor.partition(":")
    if not takes_parts:
        found, following = await lines.page(target.bucket, _number(number, "cursor"))
    elif re.fullmatch("([0-9a-f]{2})*", within):
        found, following, place = await lines.part(
            target.bucket, _number(number, "cursor"), bytes.fromhex(within)
        )
        within = place.hex()
    else:
        raise InvalidRequest("this is no cursor of an export")
    headers = {"Content-Type": _LINES, ORDER_HEADER: lines.key_order(target.bucket)}
    if following or within:
        headers[CURSOR_HEADER] = f"{following}{takes_parts}{within}"
    return web.Response(body=found, headers=headers)


async def _upload(backups: Backups, target: Target, body: bytes) -> dict[str, int]:
    """Store a part of an upload, or import the whole upload if this part is its last."""
    given, importer = _query(target, "upload", "offset", optional="last"), backups.lines.importer
    upload, offset = importer.upload(target.bucket, given["upload"]), _number(given["offset"], "offset")
    if _number(given["last"] or "0", "last"):
        return await importer.write(
            target.bucket, body, upload, offset, backups.lines_bytes_max(LINE_BYTES_MAX)
        )
    await upload.store(offset, body, importer.clock.wall_ms())
    return {"lines": 0, "expired": 0}


def check_type(request: web.BaseRequest, route: Route) -> None:
    """Raise ``ProblemError`` if a body has the wrong content type for its route."""
    if request.content_type != _TYPES[route] or "Content-Type" not in request.headers:
        detail = f"POST takes Content-Type: {_TYPES[route]}"
        raise ProblemError(415, "ERR", detail, close=request.can_read_body)


def _query(target: Target, *names: str, optional: str = "") -> dict[str, str]:
    """Parse the query, which must have the parameters ``names``. The ``optional`` one is empty by default."""
    defaults = {optional: ""} if optional else {}
    given = defaults | dict(parse_query(target.query))
    if set(given) != {*names, *defaults}:
        raise InvalidRequest(f"{target.route.template} takes {', '.join(names) or 'no parameters'} here")
    return given


def _number(text: str, name: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidRequest(f"{name} is a whole number")
    return int(text)


def _document(document: Mapping[str, object]) -> web.Response:
    return _json(msgspec.json.encode(document))


def _json(body: bytes) -> web.Response:
    return web.Response(body=body, headers={"Content-Type": _JSON})
