"""SADIK.BUCKET: gets and sets the properties of a connection's bucket, in the JSON of the HTTP API."""

from __future__ import annotations

from typing import Final

import msgspec

from sadik.api.audit import audited
from sadik.api.resp.commands.server_side import server_of
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.values import Reply
from sadik.errors import LimitReached
from sadik.features.access.permissions import Permission
from sadik.node.buckets.property_documents import decode_changes, properties_document

_DOCUMENT_BYTES_MAX: Final = 1 << 16


def get(call: Call) -> Reply:
    """SADIK.BUCKET GET."""
    properties = server_of(call).node.buckets.properties(call.session.bucket)
    return msgspec.json.encode(properties_document(properties))


async def set_(call: Call) -> Reply:
    """SADIK.BUCKET SET changes: sets the given properties only, and replies with all properties."""
    session, node, document = call.session, server_of(call).node, call.arguments[2]
    if len(document) > _DOCUMENT_BYTES_MAX:
        raise LimitReached(f"bucket properties must be at most {_DOCUMENT_BYTES_MAX} bytes")
    changes = decode_changes(document)
    arguments = {"bucket": session.bucket.decode("latin-1"), **changes}
    with audited(session.user.name, session.address, "SADIK.BUCKET SET", lambda: arguments):
        await node.bucket_changes.change(session.bucket, changes)
    return get(call)


_GROUP: Final = "sadik"
_SINCE: Final = "0.3.0"

_PARTS: Final = (
    Command(
        *(
            "sadik.bucket|get",
            2,
            ("noscript",),
            0,
            0,
            0,
            _GROUP,
            _SINCE,
            "Shows the bucket's properties.",
            get,
        ),
        right=Permission.READ,
    ),
    Command(
        *(
            "sadik.bucket|set",
            3,
            ("noscript",),
            0,
            0,
            0,
            _GROUP,
            _SINCE,
            "Changes the given properties of the bucket.",
        ),
        awaited=set_,
        right=Permission.ADMIN,
    ),
)

ROWS: Final = (container("sadik.bucket", _GROUP, _SINCE, "Shows and changes bucket properties.", _PARTS),)
