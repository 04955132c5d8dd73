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
    "bucket": _path("bucket", "Arbitrary bytes, percent-encoded. 1 to 255 bytes."),
    "key": _path(
        "key", "Arbitrary bytes, percent-encoded. 1 to 65535 bytes; a bare slash is part of the key."
    ),
    "only_unset": _header(
        bodies.ONLY_UNSET_HEADER,
        "`true` skips the properties that were set before, even to their defaults.",
    ),
    "r": _query(
        "r",
        "The read quorum: a number of replicas, or a majority in the `local` site or in `each` site. In a "
        "strongly consistent bucket, 1 requests a fast read that may be stale.",
        _QUORUM,
    ),
    "w": _query("w", "The write quorum, in the same format as r.", _QUORUM),
    "pr": _query("pr", "The same as r, counting primaries only.", _POSITIVE),
    "pw": _query("pw", "The same as w, counting primaries only.", _POSITIVE),
    "timeout_ms": _query("timeout_ms", "The timeout, after which the response is 503.", _POSITIVE),
    "ttl_ms": _query("ttl_ms", "Time to live of the value.", _POSITIVE),
    "explain": _query(
        "explain",
        "Return the key's replicas instead of its value.",
        {"enum": ["", "1", "true", "0", "false"]},
    ),
    "prefix": _query("prefix", "Only keys that begin with this text."),
    "details": _query("details", "1 adds the type, size and expiry of each key.", {"enum": [0, 1]}),
    "cursor": _query("cursor", "The cursor from the previous page. Omit it for the first page."),
    "count": _query(
        "count",
        "The maximum number of keys in the page.",
        {"type": "integer", "minimum": 1, "maximum": 1000, "default": 100},
    ),
    "context": _header(bodies.CONTEXT_HEADER, "The context from the preceding read."),
    "if_match": _header(
        "If-Match",
        "The request fails with 412 unless one of these entity tags matches. Writes accept it only in a "
        "strongly consistent bucket.",
    ),
    "if_none_match": _header(
        "If-None-Match",
        "Entity tags for which a read gets 304, and a write in a strongly consistent bucket 412.",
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

_CURSOR: Final = _query("cursor", "The cursor from the previous page. Omit it for the first page.")
_COUNT: Final = _query(
    "count", "The maximum number of elements in the page.", _POSITIVE | {"maximum": PAGE_MAX}
)
_TTL: Final = _query("ttl_ms", "The key's new TTL.", _POSITIVE)
_WAIT: Final = _query(
    "wait_ms",
    "How long a request that only pops blocks on an empty list.",
    _OFFSET | {"maximum": WAIT_MS_MAX},
)
_ENCODING: Final = _query(
    "encoding",
    "The encoding of names and values in the query, body and response: UTF-8 text or base64.",
    {"enum": ["text", "base64"], "default": "text"},
)
_MEMBER: Final = _query(
    "member", "Returns only these members, if they are in the set. May be repeated.", _TEXTS
)
_FIELD: Final = _query("field", "Returns only these fields, if they exist. May be repeated.", _TEXTS)
READ_SET: Final = (_MEMBER, _CURSOR, _COUNT, _ENCODING)
READ_HASH: Final = (_FIELD, _CURSOR, _COUNT, _ENCODING)
READ_SORTED_SET: Final = (
    _query(
        "member",
        "Returns only these members, if they are in the set, with their ranks. May be repeated.",
        _TEXTS,
    ),
    _query("min", "The minimum score. A leading parenthesis, as in `(1.5`, makes it exclusive."),
    _query("max", "The maximum score, in the same format."),
    _query("reverse", "Highest scores first.", {"enum": ["0", "1"]}),
    _query("cursor", "The number of members to skip, or the cursor from the previous page."),
    _COUNT,
    _ENCODING,
)
READ_LIST: Final = (
    _query("cursor", "The index of the first element, or the cursor from the previous page."),
    _COUNT,
    _ENCODING,
)
CHANGE_COUNTER: Final = (_TTL,)
CHANGE_COLLECTION: Final = (_TTL, _ENCODING)
CHANGE_LIST: Final = (_TTL, _WAIT, _ENCODING)

# Operator commands.

CAN_STOP: Final = (
    _query("node", "The node to check. Defaults to the contacted node."),
    _query(
        "terminating",
        "Announces for 15 seconds that the contacted node will be stopped anyway. Once all running nodes "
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
DROP_TRACE: Final = (_query("trace", "The name that the POST returned.", required=True),)
READ_TRACE: Final = (
    *DROP_TRACE,
    _query("offset", "The number of bytes already read. The node discards them.", _OFFSET, required=True),
)

# Backups, exports and imports.

_CHECKPOINT: Final = _query("checkpoint", "The name that the POST returned.", required=True)
_PROCESS: Final = _query(
    "process", "The member to which the request is relayed; by default none.", required=False
)
_UPLOAD: Final = _query("upload", "A random id that all parts of one body share.", required=True)
READ_CHECKPOINT: Final = (
    _CHECKPOINT,
    _query("file", "The file's name in the data directory.", required=True),
    _query("offset", "The offset of the first byte to read.", _OFFSET, required=True),
    _PROCESS,
)
RELEASE_CHECKPOINT: Final = (_CHECKPOINT, _PROCESS)
RESTORE: Final = (
    _query("exact", "The version sets belong to strongly consistent buckets.", _SWITCH, required=False),
    _query(
        "cluster_id",
        "The backup's cluster id. That same cluster skips version sets that it may have deleted.",
        required=False,
    ),
    _query("made_ms", "The Unix time of the backup.", _INTEGER, required=False),
    _query("process", "Without a body, the member that is asked.", required=False),
)
EXPORT: Final = (
    _query(
        "cursor", "Omit it for the first page, or pass `0:` to let a key span several pages.", required=False
    ),
)
IMPORT: Final = (
    _UPLOAD | {"required": False},
    _query("offset", "The number of bytes in the earlier parts.", _INTEGER, required=False),
    _query("last", "1 for the last part, which starts the import.", _INTEGER, required=False),
)
DELETE_UPLOAD: Final = (_UPLOAD,)
