"""Handshake of two nodes on a new connection: a pure state machine for each side.

::

    dialled                                   dialling
    CHALLENGE (nonce)        ------------->
                             <-------------   HELLO (nonce, lane, wanted node, identity, proof)
    WELCOME (identity, proof)------------->   the lane is up on both sides
    or REFUSE (code, reason) ------------->   and the connection ends

With a secret, a proof is a keyed BLAKE3 hash of the transcript, which includes the other side's fresh nonce.
The key is derived from the secret. The proofs of the two sides have different prefixes, so a proof cannot be
reflected to its sender. A node without the secret learns the protocol version, a nonce, and that it was
refused. During a rotation of the secret a node knows two secrets. It proves both, accepts a proof of either,
and answers with the one that the other side has proven.

The secret only authenticates. Without TLS, frames travel in the clear, and can be changed on the way.

Before the WELCOME, a node reads only one frame of at most ``GREETING_BYTES_MAX`` from the dialling side.
"""

from __future__ import annotations

from hmac import compare_digest
from typing import Final, NamedTuple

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
"""The longest payload in a handshake. A HELLO has some 350 bytes, and a REFUSE up to 4 KiB of text."""

_KEY_CONTEXT: Final = "sadik 1 peer handshake"
_DIALLING: Final = b"sadik dialling"
_DIALLED: Final = b"sadik dialled"


Keys = tuple[bytes, ...]
"""The keys for proofs: none without a secret, and two during a rotation, the new one first."""


class GreetedPeer(NamedTuple):
    """A peer whose HELLO has passed all checks.

    Attributes:
        wanted: The node that the peer wants to reach; ``""`` for any.
    """

    identity: Identity
    lane: int
    wanted: str


def keys_of(secret: bytes | None, old_secret: bytes | None = None) -> Keys:
    """Derive a key of 32 bytes from each secret that is given."""
    return tuple(
        bytes(blake3(given, derive_key_context=_KEY_CONTEXT).digest())
        for given in (secret, old_secret)
        if given
    )


def check_cluster(ours: Identity, theirs: Identity) -> str:
    """Return why two nodes are not of one cluster, or ``""``. A joining node may not know its cluster."""
    if ours.cluster and theirs.cluster and ours.cluster != theirs.cluster:
        return f"this is cluster {ours.cluster}, not {theirs.cluster}"
    if ours.cluster_id and theirs.cluster_id and ours.hash != theirs.hash:
        return f"node {ours.node} uses the hash {ours.hash}, but node {theirs.node} uses {theirs.hash}"
    if ours.cluster_id and theirs.cluster_id and ours.cluster_id != theirs.cluster_id:
        return f"this is another cluster with the same name, {ours.cluster}: the cluster ids differ"
    return ""


def refuse(refusal: Refuse) -> bytes:
    """REFUSE as a frame."""
    short = msgspec.structs.replace(refusal, reason=refusal.reason[:MESSAGE_CHARACTERS_MAX])
    return frames.encode(Kind.REFUSE, 0, (encode(short),))


class InboundHandshake:
    """The accepting side of a handshake: it sends CHALLENGE, receives HELLO, and sends WELCOME.

    Attributes:
        foreign_caller: The refused peer, if it is in another cluster and has asked for this node by name.
    Args:
        keys: The result of ``keys_of``.
    """

    def __init__(self, identity: Identity, keys: Keys, entropy: Entropy) -> None:
        self._identity = identity
        self._keys = keys
        self._nonce = entropy.random_bytes(NONCE_BYTES)
        self._hello_transcript = b""
        self.foreign_caller = ""

    def challenge(self) -> bytes:
        """CHALLENGE as a frame, the first one of a connection."""
        return frames.encode(Kind.CHALLENGE, 0, (encode(Challenge(self._nonce)),))

    def on_hello(self, frame: Frame) -> GreetedPeer | Refuse:
        """Check a HELLO, and return the peer or a refusal. Raises ProtocolError for any other frame."""
        if frame.kind != Kind.HELLO:
            raise ProtocolError(f"expected a HELLO, but got a frame of kind {frame.kind}")
        hello = _decode(frame, _HELLO)
        identity = Identity(
            hello.cluster, hello.cluster_id, NodeId(hello.node), hello.actor, hello.directory, hello.hash
        )
        transcript = _transcript(self._nonce, hello.nonce, identity, hello.lane, hello.wanted)
        shared = _shared_key(self._keys, _DIALLING + transcript, hello.proof, hello.new_proof)
        if isinstance(shared, Refuse):
            return shared
        if hello.lane not in LANES:
            return Refuse(NOT_ADMITTED, f"the HELLO names an unknown lane: {hello.lane}")
        if reason := check_cluster(self._identity, identity):
            if identity.cluster_id and hello.wanted == self._identity.node:
                self.foreign_caller = identity.node
            return Refuse(NOT_ADMITTED, reason)
        if hello.wanted and hello.wanted != self._identity.node:
            return Refuse(NOT_ADMITTED, f"this is node {self._identity.node}, not {hello.wanted}")
        self._keys = shared
        self._hello_transcript = transcript
        return GreetedPeer(identity, hello.lane, hello.wanted)

    def welcome(self) -> bytes:
        """Return the WELCOME frame that answers an accepted HELLO."""
        me = self._identity
        proof = _proof(self._keys[:1], _DIALLED + self._hello_transcript + _identity_bytes(me))
        message = Welcome(me.cluster, me.cluster_id, me.node, me.actor, me.directory, proof, me.hash)
        return frames.encode(Kind.WELCOME, 0, (_encode_greeting(message),))


class OutboundHandshake:
    """The dialling side of a handshake: it receives CHALLENGE, sends HELLO, and receives the answer.

    Args:
        keys: The result of ``keys_of``.
        wanted: The node that is expected at the address; ``""`` when that is not known.
    """

    def __init__(self, identity: Identity, keys: Keys, entropy: Entropy, *, lane: int, wanted: str) -> None:
        self._identity = identity
        self._keys = keys
        self._nonce = entropy.random_bytes(NONCE_BYTES)
        self.lane = lane
        self._wanted = wanted
        self._hello_transcript: bytes | None = None

    @property
    def has_greeted(self) -> bool:
        """Whether the HELLO was sent, so that the peer may have accepted this node already."""
        return self._hello_transcript is not None

    def on_challenge(self, frame: Frame) -> bytes:
        """Return the HELLO frame that answers a CHALLENGE. Raises ProtocolError for any other frame."""
        if frame.kind != Kind.CHALLENGE:
            raise ProtocolError(f"expected a CHALLENGE, but got a frame of kind {frame.kind}")
        me = self._identity
        transcript = _transcript(_decode(frame, _CHALLENGE).nonce, self._nonce, me, self.lane, self._wanted)
        self._hello_transcript = transcript
        message = Hello(
            self._nonce,
            self.lane,
            self._wanted,
            me.cluster,
            me.cluster_id,
            me.node,
            me.actor,
            me.directory,
            # The old secret comes first, because earlier versions read only this proof.
            _proof(self._keys[-1:], _DIALLING + transcript),
            _proof(self._keys[:-1], _DIALLING + transcript),
            me.hash,
        )
        return frames.encode(Kind.HELLO, 0, (_encode_greeting(message),))

    def on_answer(self, frame: Frame) -> Identity | Refuse:
        """Check the answer to the HELLO; returns the peer's identity or a refusal. Raises ProtocolError."""
        if frame.kind == Kind.REFUSE:
            return _decode(frame, _REFUSE)
        if frame.kind != Kind.WELCOME or self._hello_transcript is None:
            raise ProtocolError(f"expected a WELCOME, but got a frame of kind {frame.kind}")
        welcome = _decode(frame, _WELCOME)
        identity = Identity(
            welcome.cluster,
            welcome.cluster_id,
            NodeId(welcome.node),
            welcome.actor,
            welcome.directory,
            welcome.hash,
        )
        transcript = _DIALLED + self._hello_transcript + _identity_bytes(identity)
        shared = _shared_key(self._keys, transcript, welcome.proof)
        if isinstance(shared, Refuse):
            return shared
        if reason := check_cluster(self._identity, identity):
            return Refuse(NOT_ADMITTED, reason)
        if self._wanted and identity.node != self._wanted:
            return Refuse(NOT_ADMITTED, f"expected node {self._wanted}, but node {identity.node} answered")
        return identity


def _encode_greeting(message: Hello | Welcome) -> bytes:
    """Encode a greeting. Its last field, the hash, is left out if it is the default."""
    fields = msgspec.structs.astuple(message)
    return msgspec.msgpack.encode(fields[:-1] if message.hash == DEFAULT else fields)


def _identity_bytes(identity: Identity) -> bytes:
    # MessagePack encodes lengths, so the borders of the fields are unambiguous. The hash is left out, because
    # earlier versions do not send it, and the cluster id implies it.
    return msgspec.msgpack.encode(identity[:5])


def _transcript(challenge: bytes, nonce: bytes, identity: Identity, lane: int, wanted: str) -> bytes:
    """Transcript of the handshake up to the HELLO, which proofs cover."""
    return challenge + nonce + msgspec.msgpack.encode((lane, wanted)) + _identity_bytes(identity)


def _proof(key: Keys, transcript: bytes) -> bytes:
    """Return the keyed hash of a transcript; empty without a key."""
    return bytes(blake3(transcript, key=key[0]).digest()) if key else b""


def _shared_key(keys: Keys, transcript: bytes, *proofs: bytes) -> Keys | Refuse:
    """Return the key that the peer has proven, or a refusal. Two nodes without a secret share ``()``."""
    if bool(keys) != any(proofs):
        return Refuse(NOT_ADMITTED, "one of the two nodes has a secret, the other one has none")
    for key in keys:
        expected = _proof((key,), transcript)
        if any(compare_digest(proof, expected) for proof in proofs):
            return (key,)
    return Refuse(NOT_ADMITTED, "the two nodes do not have the same secret") if keys else ()


_CHALLENGE: Final = msgspec.msgpack.Decoder(Challenge)
_HELLO: Final = msgspec.msgpack.Decoder(Hello)
_WELCOME: Final = msgspec.msgpack.Decoder(Welcome)
_REFUSE: Final = msgspec.msgpack.Decoder(Refuse)


def _decode[Message](frame: Frame, decoder: msgspec.msgpack.Decoder[Message]) -> Message:
    try:
        return decoder.decode(frame.payload)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"malformed handshake frame of kind {frame.kind}: {error}") from None
