"""Lists the elements of collections that a node stores."""

from __future__ import annotations

from typing import Final

from sadik.api.full_node import FullNode
from sadik.kernels import digest, typed
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.data.items import digest_of_name, key_bytes
from sadik.sim.nodes.witness import BUCKET

_LAST_DIGEST: Final = b"\xff" * digest.DIGEST_BYTES
_PAGE_ENTRIES: Final = 512


def shown_elements(node: FullNode, now_ms: int) -> dict[bytes, tuple[bytes, typed.View]]:
    """The live elements of bucket 0 at one node, as (digest, view) by name.

    The views leave out deletes and removes, because each node purges those at its own time.
    """
    bucket = node.buckets.get(BUCKET)
    elements: dict[bytes, tuple[bytes, typed.View]] = {}
    keys: dict[bytes, typed.View] = {}
    after = b""
    while page := node.engine.scan(after, _LAST_DIGEST, _PAGE_ENTRIES, space=bucket.space | ELEMENTS):
        after = page[-1].digest
        for entry in page:
            own = key_bytes(entry.name) if entry.name else 0
            if entry.value is None or not own:
                continue
            key = entry.name[:own]
            if key not in keys:
                (stored,) = node.store.sets([digest_of_name(bucket, key)])
                keys[key] = typed.look(stored or b"", bucket.flushed_at, now_ms)
            if keys[key].kind == entry.name[own]:
                view = typed.look(entry.value, keys[key].cleared_at, now_ms, True)
                if view.value is not None or view.total is not None:
                    elements[entry.name] = entry.digest, view._replace(cleared_at=0)
    return elements
