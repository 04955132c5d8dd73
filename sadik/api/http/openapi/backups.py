"""The routes of backups in the OpenAPI document."""

from __future__ import annotations

from typing import Final

from sadik.api.http.openapi.parts import BODY_ERRORS, JSON, Json, get_and_head, problems, reference, responses
from sadik.api.http.protocol.paths import Route
from sadik.api.http.routes.backup_routes import CURSOR_HEADER, ORDER_HEADER

_TEXT: Final[Json] = {"type": "string"}
_INTEGER: Final[Json] = {"type": "integer"}
_BYTES: Final = "application/octet-stream"
_LINES: Final = "application/x-ndjson"
_ERRORS: Final = ("400", "401", "404", "405", "500", "503")


def paths() -> Json:
    """The OpenAPI paths of the backup routes."""
    checkpoint = _query("checkpoint", "As the POST has named it.", _TEXT)
    process = {
        **_query("process", "The member to which the request is relayed; by default none.", _TEXT),
        "required": False,
    }
    read: Json = {
        "summary": "Read a file of a checkpoint",
        "parameters": [
            checkpoint,
            _query("file", "Its name in the data directory.", _TEXT),
            _query("offset", "Where the piece begins.", {"type": "integer", "minimum": 0}),
            process,
        ],
        "responses": {
            "200": {
                "description": "A piece; empty at the end of the file.",
                "content": {_BYTES: {"schema": {}}},
            },
            **problems(*_ERRORS),
        },
    }
    return {
        Route.CHECKPOINTS.template: {
            **get_and_head("readCheckpoint", read),
            "post": {
                "operationId": "holdCheckpoint",
                "summary": "Hold the files that have all that this node has now",
                "description": "They stay as they are until the DELETE, or until nobody reads them for ten "
                "minutes.",
                "requestBody": {"content": {JSON: {"schema": reference("CheckpointOrder")}}},
                "responses": responses("What to copy.", "Checkpoint", *_ERRORS, *BODY_ERRORS),
            },
            "delete": {
                "operationId": "releaseCheckpoint",
                "summary": "Let go of the files",
                "parameters": [checkpoint, process],
                "responses": {"204": {"description": "Done, or done before."}, **problems(*_ERRORS)},
            },
        },
        Route.RESTORE.template: {
            "post": {
                "operationId": "restore",
                "summary": "Merge version sets of a backup on all replicas of their keys",
                "description": "The body is a packet as nodes send them to each other. It may be repeated. "
                "A request with cluster_id and no body begins a restore, and gets its warnings.",
                "parameters": [
                    {**parameter, "required": False}
                    for parameter in (
                        _query("exact", "The sets are of exact buckets.", {**_INTEGER, "enum": [1]}),
                        _query(
                            "cluster_id",
                            "The cluster of the backup. It leaves out sets that it may have deleted.",
                            {"type": "string"},
                        ),
                        _query("made_ms", "The Unix time of the backup.", _INTEGER),
                        _query("process", "Without a body, the member that is asked.", _TEXT),
                    )
                ],
                "requestBody": {"content": {_BYTES: {"schema": {}}}},
                "responses": responses("What was merged.", "Restored", *_ERRORS, "507", *BODY_ERRORS),
            }
        },
        Route.RESTORE_CONFIG.template: {
            "post": {
                "operationId": "restoreConfig",
                "summary": "Add the users and cluster settings of a backup",
                "description": "Existing and removed users stay as they are, and so do existing settings.",
                "requestBody": {"content": {JSON: {"schema": reference("ConfigOrder")}}},
                "responses": responses("What was added.", "RestoredConfig", *_ERRORS, *BODY_ERRORS),
            }
        },
        Route.LINES.template: _lines(),
    }


def _lines() -> Json:
    read: Json = {
        "summary": "Keys with all that they hold, as lines of JSON",
        "parameters": [
            {
                **_query("cursor", "Left out to start. With 0: a page may end in a key.", _TEXT),
                "required": False,
            }
        ],
        "responses": {
            "200": {
                "description": "Some keys. There are more where the answer has a cursor.",
                "headers": {
                    CURSOR_HEADER: {"description": "For the next page.", "schema": _TEXT},
                    ORDER_HEADER: {
                        "description": "If it changes, a conversion has made the cursor void.",
                        "schema": _TEXT,
                    },
                },
                "content": {_LINES: {"schema": {}}},
            },
            **problems(*_ERRORS),
        },
    }
    upload = _query("upload", "A random id that all parts of one body share.", _TEXT)
    offset = _query("offset", "The number of bytes in the earlier parts.", {"type": "integer"})
    last = _query("last", "1 for the last part, which starts the import.", {"type": "integer"})
    return {
        "parameters": [{"$ref": "#/components/parameters/bucket"}],
        **get_and_head("exportKeys", read),
        "post": {
            "operationId": "importKeys",
            "summary": "Write such lines",
            "description": "A line replaces the values of its key, or adds elements to a collection. A "
            "problem names its `line`, from 1: earlier keys are written, and later keys may be. Consecutive "
            "lines of a collection are written together. A body may be sent in parts, as an upload.",
            "parameters": [{**parameter, "required": False} for parameter in (upload, offset, last)],
            "requestBody": {"content": {_LINES: {"schema": {}}}},
            "responses": responses(
                "What was written.", "Imported", *_ERRORS, "409", "422", "507", *BODY_ERRORS
            ),
        },
        "delete": {
            "operationId": "deleteUpload",
            "summary": "Delete the stored parts of an upload, which otherwise expire after five minutes",
            "parameters": [upload],
            "responses": {"204": {"description": "Deleted."}, **problems(*_ERRORS)},
        },
    }


def _query(name: str, description: str, schema: Json) -> Json:
    return {"name": name, "in": "query", "required": True, "description": description, "schema": schema}
