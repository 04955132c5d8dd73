"""The encoding of ERROR frames, by which ``peers.py`` re-raises a remote node's error at the caller."""

from __future__ import annotations

from typing import Final

import msgspec

from sadik import errors
from sadik.comms.messages import MESSAGE_CHARACTERS_MAX, ErrorMessage, encode
from sadik.decoding import DECODE_ERRORS
from sadik.errors import ProtocolError, QuorumMissed, SadikError, StorageError, Unavailable
from sadik.ids import NodeId

REASONS_MAX: Final = 16
REASON_CHARACTERS_MAX: Final = 200

_CLASSES: Final = {
    error_class.__name__: error_class
    for error_class in vars(errors).values()
    if isinstance(error_class, type) and issubclass(error_class, SadikError)
}
_DECODER: Final = msgspec.msgpack.Decoder(ErrorMessage)


def encode_failure(error: SadikError) -> bytes:
    """Payload of an ERROR frame."""
    quorum = error if isinstance(error, QuorumMissed) else QuorumMissed("")
    return encode(
        ErrorMessage(
            error.code,
            type(error).__name__,
            str(error)[:MESSAGE_CHARACTERS_MAX],
            getattr(error, "maybe_applied", False),
            quorum.required,
            quorum.received,
            tuple((node, why[:REASON_CHARACTERS_MAX]) for node, why in quorum.reasons[:REASONS_MAX]),
        )
    )


def decode_failure(payload: bytes, sender: NodeId) -> SadikError:
    """Return the error in an ERROR frame, or a ProtocolError if the payload is malformed."""
    try:
        failure = _DECODER.decode(payload)
    except DECODE_ERRORS as error:
        return ProtocolError(f"node {sender} sent a malformed error reply: {error}")
    kind = _class_of(failure)
    if issubclass(kind, QuorumMissed):
        return kind(
            failure.message,
            maybe_applied=failure.maybe_applied,
            required=failure.required,
            received=failure.received,
            reasons=failure.reasons,
        )
    if issubclass(kind, Unavailable | StorageError):
        return kind(failure.message, maybe_applied=failure.maybe_applied)
    return kind(failure.message)


def _class_of(failure: ErrorMessage) -> type[SadikError]:
    """Find the error's class by its name. An unknown name gets the most general class with its code."""
    if (known := _CLASSES.get(failure.name)) is not None:
        return known
    return next(
        (error_class for error_class in _CLASSES.values() if error_class.code == failure.code), SadikError
    )
