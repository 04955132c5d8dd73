"""Handshake of two nodes on a new connection: a pure state machine for each side.

::

    dialled                                   dialling
    CHALLENGE (nonce)        ------------->
                             <-------------   HELLO (nonce, lane, wanted node, identity, proof)
    WELCOME (identity, proof)------------->   the lane is up on both sides
    or REFUSE (code, reason) ------------->   and the connection ends

With a secret, a proof is a keyed BLAKE3 of all that was exchanged, the other side's fresh nonce among it,
under a key made from the secret; the two sides' proofs begin with different words, so that none can be sent
back to its maker. A node without the secret learns the protocol version, a nonce, and that it was refused.
While the secret of a cluster is replaced, a node knows two. It proves both, takes the proof of either, and
answers by the one that was proven to it.

The secret says who may take part. It hides nothing: without TLS below, frames travel in the clear, and
whoever can change packets on the way can change them.

Before its WELCOME, a stranger gets one frame of at most ``GREETING_BYTES_MAX`` read.
"""

from __future__ import annotations

from hmac import compare_digest
from typing import Final, NamedTuple, TypeVar

import msgspec
from blake3 import blake3

from sadik.comms.messages import (
    LANES,
    MESSAGE_CHARACTERS_MAX,
    NONCE_BYTES,
    NOT_ADMITTED,
    Challenge,
    Hello,
    Kind,
    Refuse,
    Welcome,
    encode,
)
from sadik.comms.transport import Frame, Identity
from sadik.decoding import DECODE_ERRORS
from sadik.env.entropy import Entropy
from sadik.errors import ProtocolError
from sadik.hashing.address_hash import DEFAULT
from sadik.ids import NodeId
from sadik.kernels import frames

GREETING_BYTES_MAX: Final = 8192
"""Longest payload of a stranger's message: a HELLO has some 350 bytes, a REFUSE up to 4 KiB of text."""

_KEY_CONTEXT: Final = "sadik 1 peer handshake"
_DIALLING: Final = b"sadik dialling"
_DIALLED: Final = b"sadik dialled"


Keys = tuple[bytes, ...]
"""One; none for nodes without a secret; two while it is replaced, the new one first."""


class Greeted(NamedTuple):
    """A stranger that has given its name, and the proof of it if that is asked for.

    Attributes:
        wanted: The node it means to reach, ``""`` for any.
    """

    identity: Identity
    lane: int
    wanted: str


def keys_of(secret: bytes | None, old_secret: bytes | None = None) -> Keys:
    """Keys of proofs, 32 bytes each: that of the secret, and of the old one that it replaces."""
    return tuple(
        bytes(blake3(one, derive_key_context=_KEY_CONTEXT).digest()) for one in (secret, old_secret) if one
    )


def check_cluster(ours: Identity, theirs: Identity) -> str:
    """Reason why two nodes are not of one cluster, or ``""``. One not born yet may not know its cluster."""
    if ours.cluster and theirs.cluster and ours.cluster != theirs.cluster:
        return f"this is cluster {ours.cluster}, not {theirs.cluster}"
    if ours.cluster_id and theirs.cluster_id and ours.hash != theirs.hash:
        return f"node {ours.node} has the hash {ours.hash}, and node {theirs.node} has {theirs.hash}"
    if ours.cluster_id and theirs.cluster_id and ours.cluster_id != theirs.cluster_id:
        return f"this is another cluster of the name {ours.cluster}: its id is not the same"
    return ""


def refuse(refusal: Refuse) -> bytes:
    """REFUSE as a frame."""
    short = msgspec.structs.replace(refusal, reason=refusal.reason[:MESSAGE_CHARACTERS_MAX])
    return frames.encode(Kind.REFUSE, 0, (encode(short),))


class Dialled:
    """Side that was dialled: sends ``challenge``, takes a HELLO, sends ``welcome``.

    Args:
        keys: Of ``keys_of``.
    """

    def __init__(self, identity: Identity, keys: Keys, entropy: Entropy) -> None:
        self._identity = identity
        self._keys = keys
        self._nonce = entropy.random_bytes(NONCE_BYTES)
        self._theirs = b""

    def challenge(self) -> bytes:
        """CHALLENGE as a frame, the first one of a connection."""
        return frames.encode(Kind.CHALLENGE, 0, (encode(Challenge(self._nonce)),))

    def on_hello(self, frame: Frame) -> Greeted | Refuse:
        """Judge a HELLO; returns the greeted node, or a refusal. Raises ProtocolError: not a HELLO."""
        if frame.kind != Kind.HELLO:
            raise ProtocolError(f"a frame of kind {frame.kind} instead of a HELLO")
        hello = _decode(frame, _HELLO)
        identity = Identity(
            hello.cluster, hello.cluster_id, NodeId(hello.node), hello.actor, hello.directory, hello.hash
        )
        transcript = _transcript(self._nonce, hello.nonce, identity, hello.lane, hello.wanted)
        shared = _shared_key(self._keys, _DIALLING + transcript, hello.proof, hello.new_proof)
        if isinstance(shared, Refuse):
            return shared
        if hello.lane not in LANES:
            return Refuse(NOT_ADMITTED, f"there is no lane {hello.lane}")
        if reason := check_cluster(self._identity, identity):
            return Refuse(NOT_ADMITTED, reason)
        if hello.wanted and hello.wanted != self._identity.node:
            return Refuse(NOT_ADMITTED, f"this is node {self._identity.node}, not {hello.wanted}")
        self._keys = shared
        self._theirs = transcript
        return Greeted(identity, hello.lane, hello.wanted)

    def welcome(self) -> bytes:
        """WELCOME as a frame, after a HELLO that is let in."""
        me = self._identity
        proof = _proof(self._keys[:1], _DIALLED + self._theirs + _identity_bytes(me))
        message = Welcome(me.cluster, me.cluster_id, me.node, me.actor, me.directory, proof, me.hash)
        return frames.encode(Kind.WELCOME, 0, (_encode_greeting(message),))


class Dialling:
    """Side that dials: takes a CHALLENGE, sends the HELLO that ``on_challenge`` gives, takes the answer.

    Args:
        keys: Of ``keys_of``.
        wanted: The node that is expected at the address; ``""`` when that is not known.
    """

    def __init__(self, identity: Identity, keys: Keys, entropy: Entropy, *, lane: int, wanted: str) -> None:
        self._identity = identity
        self._keys = keys
        self._nonce = entropy.random_bytes(NONCE_BYTES)
        self.lane = lane
        self._wanted = wanted
        self._ours: bytes | None = None

    @property
    def has_greeted(self) -> bool:
        """The HELLO is on its way, so the other side may have let this node in."""
        return self._ours is not None

    def on_challenge(self, frame: Frame) -> bytes:
        """HELLO as a frame. Raises ProtocolError: not a CHALLENGE."""
        if frame.kind != Kind.CHALLENGE:
            raise ProtocolError(f"a frame of kind {frame.kind} instead of a CHALLENGE")
        me = self._identity
        transcript = _transcript(_decode(frame, _CHALLENGE).nonce, self._nonce, me, self.lane, self._wanted)
        self._ours = transcript
        message = Hello(
            self._nonce,
            self.lane,
            self._wanted,
            me.cluster,
            me.cluster_id,
            me.node,
            me.actor,
            me.directory,
            # Earlier versions look at this one alone, and know no secret but the old one.
            _proof(self._keys[-1:], _DIALLING + transcript),
            _proof(self._keys[:-1], _DIALLING + transcript),
            me.hash,
        )
        return frames.encode(Kind.HELLO, 0, (_encode_greeting(message),))

    def on_answer(self, frame: Frame) -> Identity | Refuse:
        """Judge the answer to the HELLO; returns the other node, or either side's refusal. Raises
        ProtocolError.
        """
        if frame.kind == Kind.REFUSE:
            return _decode(frame, _REFUSE)
        if frame.kind != Kind.WELCOME or self._ours is None:
            raise ProtocolError(f"a frame of kind {frame.kind} instead of a WELCOME")
        welcome = _decode(frame, _WELCOME)
        identity = Identity(
            welcome.cluster,
            welcome.cluster_id,
            NodeId(welcome.node),
            welcome.actor,
            welcome.directory,
            welcome.hash,
        )
        transcript = _DIALLED + self._ours + _identity_bytes(identity)
        shared = _shared_key(self._keys, transcript, welcome.proof)
        if isinstance(shared, Refuse):
            return shared
        if reason := check_cluster(self._identity, identity):
            return Refuse(NOT_ADMITTED, reason)
        if self._wanted and identity.node != self._wanted:
            return Refuse(NOT_ADMITTED, f"node {identity.node} answers, not {self._wanted}")
        return identity


def _encode_greeting(message: Hello | Welcome) -> bytes:
    """The last field, the hash, is left out where it is the default."""
    fields = msgspec.structs.astuple(message)
    return msgspec.msgpack.encode(fields[:-1] if message.hash == DEFAULT else fields)


def _identity_bytes(identity: Identity) -> bytes:
    # MessagePack lists say their lengths, so nothing can slip from one field into its neighbour.
    # Versions that know only BLAKE3 prove no hash. The id of the cluster stands for it.
    return msgspec.msgpack.encode(identity[:5])


def _transcript(challenge: bytes, nonce: bytes, identity: Identity, lane: int, wanted: str) -> bytes:
    """Transcript of the handshake up to the HELLO, which proofs cover."""
    return challenge + nonce + msgspec.msgpack.encode((lane, wanted)) + _identity_bytes(identity)


def _proof(key: Keys, transcript: bytes) -> bytes:
    """The proof by one key; empty without any."""
    return bytes(blake3(transcript, key=key[0]).digest()) if key else b""


def _shared_key(keys: Keys, transcript: bytes, *proofs: bytes) -> Keys | Refuse:
    """The one key that the other side has proven to know, none where neither side has any, or a refusal."""
    if bool(keys) != any(proofs):
        return Refuse(NOT_ADMITTED, "one of the two nodes has a secret, the other one has none")
    for key in keys:
        expected = _proof((key,), transcript)
        if any(compare_digest(proof, expected) for proof in proofs):
            return (key,)
    return Refuse(NOT_ADMITTED, "the two nodes do not have the same secret") if keys else ()


_Message = TypeVar("_Message")

_CHALLENGE: Final = msgspec.msgpack.Decoder(Challenge)
_HELLO: Final = msgspec.msgpack.Decoder(Hello)
_WELCOME: Final = msgspec.msgpack.Decoder(Welcome)
_REFUSE: Final = msgspec.msgpack.Decoder(Refuse)


def _decode(frame: Frame, decoder: msgspec.msgpack.Decoder[_Message]) -> _Message:
    try:
        return decoder.decode(frame.payload)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"a frame of kind {frame.kind} that is not one: {error}") from None
