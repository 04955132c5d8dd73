"""Describes the parameters of the endpoints for the OpenAPI document. The handlers parse them."""

from __future__ import annotations

from typing import Final

from sadik.api.http.openapi.schemas import JsonObject
from sadik.api.http.protocol import bodies
from sadik.api.http.routes.requested_key import PAGE_MAX
from sadik.api.http.routes.typed_routes import WAIT_MS_MAX

_TEXT: Final = {"type": "string"}
_TEXTS: Final = {"type": "array", "items": _TEXT}
_INTEGER: Final = {"type": "integer"}
_POSITIVE: Final = {"type": "integer", "minimum": 1}
_OFFSET: Final = {"type": "integer", "minimum": 0}
_SWITCH: Final = {"type": "integer", "enum": [1]}
_QUORUM: Final = {"anyOf": [_POSITIVE, {"enum": ["local", "each"]}]}


def _query(name: str, description: str, schema: JsonObject = _TEXT, **more: bool) -> JsonObject:
    return {"name": name, "in": "query", "description": description, "schema": schema, **more}


def _path(name: str, description: str) -> JsonObject:
    schema = {"type": "string", "minLength": 1}
    return {"name": name, "in": "path", "required": True, "description": description, "schema": schema}


def _header(name: str, description: str) -> JsonObject:
    return {"name": name, "in": "header", "description": description, "schema": _TEXT}


def _shared(*names: str) -> list[JsonObject]:
    return [{"$ref": f"#/components/parameters/{name}"} for name in names]


SHARED: Final = {
    "bucket": _path("bucket", "Any bytes, percent-encoded. 1 to 255 bytes."),
    "key": _path("key", "Any bytes, percent-encoded. 1 to 65535 bytes; a bare slash is part of the key."),
    "only_unset": _header(
        bodies.ONLY_UNSET_HEADER,
        "`true` skips the properties that anybody has set before, even to their defaults.",
    ),
    "r": _query(
        "r",
        "Replies a read waits for; at most the replicas there are. Or a majority of the copies in the "
        "near site, or in each. In an exact bucket, 1 asks for a fast read that may be old.",
        _QUORUM,
    ),
    "w": _query("w", "Acknowledgements a write waits for, likewise.", _QUORUM),
    "pr": _query("pr", "The same as r, counting primaries only.", _POSITIVE),
    "pw": _query("pw", "The same as w, counting primaries only.", _POSITIVE),
    "timeout_ms": _query("timeout_ms", "After this time the answer is 503.", _POSITIVE),
    "ttl_ms": _query("ttl_ms", "Time to live of the value.", _POSITIVE),
    "explain": _query(
        "explain", "Where the key lives, instead of its value.", {"enum": ["", "1", "true", "0", "false"]}
    ),
    "prefix": _query("prefix", "Only keys that begin with this text."),
    "details": _query("details", "1: tell what each key holds.", {"enum": [0, 1]}),
    "cursor": _query("cursor", "The cursor of the page before; left out to start."),
    "count": _query(
        "count", "Keys in the page.", {"type": "integer", "minimum": 1, "maximum": 1000, "default": 100}
    ),
    "context": _header(bodies.CONTEXT_HEADER, "The context of the read this write follows."),
    "if_match": _header(
        "If-Match",
        "Entity tags without which the answer is 412. Only an exact bucket takes it with a write.",
    ),
    "if_none_match": _header(
        "If-None-Match", "Entity tags for which a read gets 304, and a write in an exact bucket 412."
    ),
}
"""The parameters that the document lists once, as components."""
IN_PATH: Final = {
    "bucket": _shared("bucket")[0],
    "key": _shared("key")[0],
    "file": {"name": "file", "in": "path", "required": True, "schema": _TEXT},
}
"""The parameter for each placeholder of a path template."""

# Values, keys and buckets.

READ_VALUE: Final = _shared("r", "pr", "timeout_ms", "explain", "if_match", "if_none_match")
DELETE_VALUE: Final = _shared("context", "w", "pw", "timeout_ms", "if_match", "if_none_match")
WRITE_VALUE: Final = DELETE_VALUE + _shared("ttl_ms")
LIST_KEYS: Final = _shared("cursor", "count", "prefix", "details")
CHANGE_PROPERTIES: Final = _shared("only_unset")

# Counters and collections.

_CURSOR: Final = _query("cursor", "The cursor of the page before; left out to start.")
_COUNT: Final = _query("count", "Elements in the page.", _POSITIVE | {"maximum": PAGE_MAX})
_TTL: Final = _query("ttl_ms", "Time to live of the key from now on.", _POSITIVE)
_WAIT: Final = _query(
    "wait_ms", "How long a document that only pops waits for an element.", _OFFSET | {"maximum": WAIT_MS_MAX}
)
_ENCODING: Final = _query(
    "encoding",
    "What names and values are in the query, the body and the answer: UTF-8 text, or base64 of any bytes.",
    {"enum": ["text", "base64"], "default": "text"},
)
_MEMBER: Final = _query("member", "Only those of these members that are in the set. May be repeated.", _TEXTS)
_FIELD: Final = _query("field", "Only those of these fields that exist. May be repeated.", _TEXTS)
READ_SET: Final = (_MEMBER, _CURSOR, _COUNT, _ENCODING)
READ_HASH: Final = (_FIELD, _CURSOR, _COUNT, _ENCODING)
READ_SORTED_SET: Final = (
    _query(
        "member",
        "Only those of these members that are in the set, with their ranks. May be repeated.",
        _TEXTS,
    ),
    _query("min", "The lowest score; a bracket, `(1.5`, excludes it."),
    _query("max", "The highest score, likewise."),
    _query("reverse", "Highest scores first.", {"enum": ["0", "1"]}),
    _query("cursor", "How many members to leave out; the cursor of the page before."),
    _COUNT,
    _ENCODING,
)
READ_LIST: Final = (
    _query("cursor", "The index of the first element; the cursor of the page before."),
    _COUNT,
    _ENCODING,
)
CHANGE_COUNTER: Final = (_TTL,)
CHANGE_COLLECTION: Final = (_TTL, _ENCODING)
CHANGE_LIST: Final = (_TTL, _WAIT, _ENCODING)

# Operator commands.

CAN_STOP: Final = (
    _query("node", "Which one; without it the node that answers."),
    _query(
        "terminating",
        "Announces for 15 seconds that the node that answers will be stopped anyway. Once all running nodes "
        "have announced that, a refusal is permanent. After a 200 or a permanent refusal, all checks count "
        "the node as stopping for 60 seconds. Needs the permission to administer the cluster.",
        _SWITCH,
    ),
)
REVERT: Final = (
    _query(
        "force",
        "Also ends the rebalancing, without the nodes that are down and without a majority. If reads have "
        "switched already, the new layout is completed instead.",
        _SWITCH,
    ),
)
DROP_TRACE: Final = (_query("trace", "From the POST.", required=True),)
READ_TRACE: Final = (
    *DROP_TRACE,
    _query(
        "offset", "The bytes of lines that were read before. The node drops them.", _OFFSET, required=True
    ),
)

# Backups, exports and imports.

_CHECKPOINT: Final = _query("checkpoint", "As the POST has named it.", required=True)
_PROCESS: Final = _query(
    "process", "The member to which the request is relayed; by default none.", required=False
)
_UPLOAD: Final = _query("upload", "A random id that all parts of one body share.", required=True)
READ_CHECKPOINT: Final = (
    _CHECKPOINT,
    _query("file", "Its name in the data directory.", required=True),
    _query("offset", "Where the piece begins.", _OFFSET, required=True),
    _PROCESS,
)
RELEASE_CHECKPOINT: Final = (_CHECKPOINT, _PROCESS)
RESTORE: Final = (
    _query("exact", "The sets are of exact buckets.", _SWITCH, required=False),
    _query(
        "cluster_id",
        "The cluster of the backup. It leaves out sets that it may have deleted.",
        required=False,
    ),
    _query("made_ms", "The Unix time of the backup.", _INTEGER, required=False),
    _query("process", "Without a body, the member that is asked.", required=False),
)
EXPORT: Final = (_query("cursor", "Left out to start. With 0: a page may end in a key.", required=False),)
IMPORT: Final = (
    _UPLOAD | {"required": False},
    _query("offset", "The number of bytes in the earlier parts.", _INTEGER, required=False),
    _query("last", "1 for the last part, which starts the import.", _INTEGER, required=False),
)
DELETE_UPLOAD: Final = (_UPLOAD,)
