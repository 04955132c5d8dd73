"""Helpers for writes: the payload of a put with a causal context, and the size limits of values."""

from __future__ import annotations

import struct
from typing import Final

from sadik.errors import LimitReached
from sadik.kernels import batch as columns
from sadik.kernels import contexts, versions

_HEADER: Final = struct.Struct("<II?")
"""The header of a put: the lengths of the context and of the metadata, and whether it is a delete.

It must match the decoder, ``kernels.contexts.decode_put``.
"""


def encode_put(context: bytes, value: bytes | None, metadata: bytes = b"") -> bytes:
    """Encode the payload of a CONTEXT_PUT. A ``value`` of None deletes."""
    header = _HEADER.pack(len(context), len(metadata), value is None)
    return b"".join((header, context, metadata, value or b""))


def is_delete(batch: columns.Batch, index: int) -> bool:
    if batch.kinds[index] == columns.CONTEXT_PUT:
        return contexts.decode_put(batch.payload(index))[1] is None
    return batch.kinds[index] == columns.DELETE


def check_payload(payload: bytes | None, bytes_max: int) -> None:
    if payload is not None and len(payload) > bytes_max:
        raise LimitReached(f"value too large: {len(payload)} bytes; the limit is {bytes_max}")


def check_version_set(stored: bytes, bytes_max: int, siblings_max: int) -> None:
    """Raise ``LimitReached`` if a version set has too many bytes or siblings.

    The kernel itself enforces the hard limit ``SIBLINGS_MAX``.
    """
    if len(stored) > bytes_max:
        raise LimitReached(f"the total size of this key's values would be more than {bytes_max} bytes")
    if siblings_max < versions.SIBLINGS_MAX and len(versions.decode(stored)[1]) > siblings_max:
        raise LimitReached(
            f"the key would have more than {siblings_max} siblings; read the key and write with its context"
        )
