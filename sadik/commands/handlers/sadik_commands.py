"""The SADIK.* commands: Dynamo's get and put with contexts, quorum options, buckets and key placement.

A context is the encoded vector clock of the versions that a read has seen. A write that passes it back
replaces exactly these versions; others stay as siblings. The empty context covers nothing. A write replies
with the context of the new state, or with null if siblings remain.

Most gets and puts run in fast-path batches (``node/coordinator/context_operations.py``). The handlers here
serve transactions, scripts, conditional writes, and operations that a batch could not complete.

In a strongly consistent bucket, a write may have a condition. ``ONLY NEW`` requires a key without a value,
``ONLY KNOWN`` a key with a value, and ``ONLY UNCHANGED`` exactly the state that the context has seen.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.commands.core.arguments import (
    as_text,
    check_value_bytes,
    default_expiry_ms,
    option_word,
    wrong_arity_error,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.job import Job, Operation
from sadik.commands.core.services import Services
from sadik.commands.core.values import OK, Failure, Reply
from sadik.commands.handlers.datatypes.strings import always_blind
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import InvalidRequest, Misrouted
from sadik.features.access.permissions import Permission, refuse_spare
from sadik.features.consistent.voting import Ballot
from sadik.features.keyspace.messages import KeyExplanation, ReplicaView
from sadik.features.transactions.calls import WriteReply, WriteRequest
from sadik.features.transactions.conditions import ANY, Condition, failed, version_of
from sadik.ids import stamp_ms
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.coordinator.context_operations import decode_siblings
from sadik.node.coordinator.writes import encode_put
from sadik.node.quorums.options import DEFAULT, RequestOptions, parse_options

_QUORUMS: Final = frozenset({"r", "w", "pr", "pw"})
_READ_OPTIONS: Final = frozenset({"r", "pr", "timeout_ms"})
_DELETE_OPTIONS: Final = frozenset({"w", "pw", "timeout_ms", "only"})
_WRITE_OPTIONS: Final = _DELETE_OPTIONS | {"ttl_ms"}
_CONDITIONS: Final = {b"NEW": Condition(none_of=(ANY,)), b"KNOWN": Condition(one_of=(ANY,))}
_UNCHANGED: Final = b"UNCHANGED"
_RESOLVE: Final = b"RESOLVE"


def _options(first: int, allowed: frozenset[str], arguments: list[bytes]) -> RequestOptions:
    """Parse quorums, timeout and TTL, given as name-value pairs from argument ``first`` on."""
    if len(arguments) <= first:
        return DEFAULT
    words = [as_text(argument) for argument in arguments[first:]]
    if len(words) % 2:
        raise InvalidRequest(f"option {words[-1][:40]!r} has no value")
    pairs = list(zip(words[::2], words[1::2], strict=True))
    # The handler reads the condition.
    numbers = [pair for pair in pairs if pair[0][:5].lower() != "only"]
    options = parse_options(numbers) if numbers else DEFAULT
    for name, _ in pairs:
        if name.lower() not in allowed:
            known = ", ".join(sorted(allowed))
            raise InvalidRequest(
                f"option {name.lower()} is not valid for this command; valid options are {known}"
            )
    return options


def _options_of_get(arguments: list[bytes]) -> RequestOptions:
    if len(arguments) == 2:
        return DEFAULT
    return _options(0, _READ_OPTIONS, [word for word in arguments[2:] if word.upper() != _RESOLVE])


def operation_of(server: Services, job: Job) -> Operation | None:
    """Convert a get or put into a fast-path operation. Returns None if it needs the handler."""
    handler, words = job.command.handler, job.arguments
    if handler not in (get, put, delete) or not words[1]:
        return None
    if not {_RESOLVE, b"ONLY"}.isdisjoint(map(option_word, words[-job.command.arity :])):
        return None
    if handler is get:
        return columns.CONTEXT_GET, b"", lambda answer: _siblings_reply(*decode_siblings(answer))
    value = words[3] if handler is put else None
    if len(words[2]) + len(value or b"") > server.value_bytes_max:
        return None
    return columns.CONTEXT_PUT, encode_put(words[2], value), lambda context: context or None


def _siblings_reply(siblings: list[versions.Value], context: bytes) -> list[Reply]:
    return [context, [[value.payload, stamp_ms(value.stamp), value.expires_at_ms] for value in siblings]]


def get(call: Call) -> Reply:
    """SADIK.GET key [R n] [PR n] [TIMEOUT_MS n] [RESOLVE]: a key's context and siblings.

    The reply is ``[context, [[value, stamp_ms, expires_at_ms or -1], ...]]``, the newest value first.

    A key without values still has a context if it was deleted, or its bucket flushed. RESOLVE adds the result
    of the bucket's resolver: a value, an error, or null if the first value is the resolved one.
    """
    record = call.record
    reply = _siblings_reply(record.siblings(), call.server.node.contexts.encode(record))
    if len(call.arguments) > 2 and _RESOLVE in map(bytes.upper, call.arguments[2:]):
        try:
            reply.append(call.transaction.resolved(record))
        except InvalidRequest as error:
            # The client needs the siblings and their context to replace them.
            reply.append(refusal(error))
    return reply


def put(call: Call) -> Reply:
    """SADIK.PUT key context value [W n] [PW n] [TIMEOUT_MS n] [TTL_MS n] [ONLY condition]: writes a value.

    The reply is the new context, or null if siblings remain.
    """
    check_value_bytes(call.server, len(call.arguments[3]))
    _check_condition(call, call.arguments[4:])
    return _write(call, call.arguments[3], b"", call.arguments[2])


def delete(call: Call) -> Reply:
    """SADIK.DEL key context [W n] [PW n] [TIMEOUT_MS n] [ONLY condition]: deletes the context's values.

    The reply is the new context, or null if siblings remain.

    The context of a collection must be one of SADIK.COPY. If the elements have changed since the copy, the
    key stays, and the reply is null.
    """
    record = call.record
    if _check_condition(call, call.arguments[3:]) or not record.kind:
        return _write(call, None, b"", call.arguments[2])
    call.transaction.is_blind = False
    collection = call.members_of(record.key, record.kind)
    if collection is not None and list(_covers(call)) != [(record.kind, collection.fingerprint)]:
        return None
    record.delete()
    return call.server.node.contexts.encode(record)


def _write(call: Call, payload: bytes | None, metadata: bytes, context: bytes | None) -> bytes | None:
    """Store a value or a delete. Returns the new context, or None if other live values remain."""
    ttl_ms = call.options.ttl_ms
    when = default_expiry_ms(call) if ttl_ms is None else call.now_ms + ttl_ms
    return call.server.node.contexts.write(call.record, context, payload, metadata, when)


def write(call: Call) -> Reply:
    """SADIK.WRITE key request: the internal form of HTTP's PUT and DELETE. Returns a ``WriteReply``."""
    request, record = decoded(call.arguments[2], WriteRequest), call.record
    has_versions = call.replication.is_linearizable
    if request.condition is not None:
        if not has_versions:
            raise Misrouted(
                "the node has not yet learned that the bucket is strongly consistent; nothing was done"
            )
        request.condition.check(record)
    context = _write(call, request.payload, request.metadata, request.context)
    return encode(WriteReply(context, version_of(record) if has_versions and context is not None else b""))


def words_of_write(request: WriteRequest) -> list[bytes]:
    return [b"SADIK.WRITE", request.key, encode(request)]


def _options_of_write(arguments: list[bytes]) -> RequestOptions:
    request = decoded(arguments[2], _WriteOptions)
    w, pw, timeout_ms, ttl_ms = request.w, request.pw, request.timeout_ms or None, request.ttl_ms
    if w is None and pw is None and timeout_ms is None and ttl_ms is None:
        return DEFAULT
    return RequestOptions(w=w, pw=pw, timeout_ms=timeout_ms, ttl_ms=ttl_ms)


class _WriteOptions(Packed, array_like=True, frozen=True):
    """A view of a ``WriteRequest`` that decodes only its options, so the value is not copied."""

    bucket: msgspec.Raw
    key: msgspec.Raw
    payload: msgspec.Raw
    context: msgspec.Raw
    metadata: msgspec.Raw
    w: Quorum | None
    pw: int | None
    timeout_ms: int
    ttl_ms: int | None


def write_reply_or_raise(reply: Reply) -> bytes:
    """The encoded ``WriteReply`` of SADIK.WRITE. Raises its error."""
    if isinstance(reply, Failure):
        raise reply.cause or failure_of(ErrorReply(reply.value))
    assert isinstance(reply, bytes), "a write must return a WriteReply"
    return reply


def _check_condition(call: Call, options: list[bytes]) -> bool:
    """Raise ``ConditionFailed`` unless the option ONLY holds. Return False for a write without ONLY."""
    if not options or (word := _condition(call, options)) is None:
        return False
    record = call.record
    if word != _UNCHANGED:
        _CONDITIONS[word].check(record)
        return True
    seen = list(_covers(call))
    # A key without a value may still have the tombstone of a value that was written and deleted since.
    if record.value is None and not seen:
        return True
    if seen != record.context():
        raise failed("the value has changed" if record.exists else "the key has no value")
    return True


def _condition(call: Call, options: list[bytes]) -> bytes | None:
    """The argument of ONLY, or None if there is no such option.

    Raises:
        InvalidRequest: The argument is invalid, or the bucket is eventually consistent.
    """
    pairs = zip(options[::2], options[1::2], strict=True)
    words = [option_word(word) for name, word in pairs if option_word(name) == b"ONLY"]
    if not words:
        return None
    if len(words) > 1 or words[0] not in (*_CONDITIONS, _UNCHANGED):
        raise InvalidRequest("invalid or repeated ONLY option: expected NEW, KNOWN or UNCHANGED")
    if not call.replication.is_linearizable:
        raise InvalidRequest("a conditional write requires a strongly consistent bucket (consistent=true)")
    return words[0]


def _covers(call: Call) -> versions.Entries:
    """The versions that the context of a write covers; none for the empty one."""
    context = call.arguments[2]
    return call.server.node.contexts.decode(context, call.record) if context else ()


async def explain(call: Call) -> Reply:
    """SADIK.EXPLAIN key: its replicas, and the version that each of them has."""
    key = call.arguments[1]
    explanation = await call.server.node.keyspace.explain(call.session.bucket, key)
    return _explanation(explanation)


def _explanation(explanation: KeyExplanation) -> Reply:
    fields: dict[str, Reply] = {
        "bucket": explanation.bucket,
        "key": explanation.key,
        "digest": explanation.digest,
        # Tokens and actors are uint64, and RESP integers are signed.
        "token": str(explanation.token),
        "partition": explanation.partition,
        "n": explanation.n,
        "r": explanation.r,
        "w": explanation.w,
        "replicas": [_replica(view) for view in explanation.replicas],
    }
    if (ownership := explanation.exact) is not None:
        fields["exact"] = {
            "owner": ownership.owner or None,
            "ballot": _ballot(ownership.ballot),
            "voters": [[voter.node for voter in voter_set] for voter_set in ownership.voters],
        }
    return fields


def _ballot(ballot: Ballot) -> Reply:
    return {"number": ballot.number, "node": ballot.node}


def _replica(view: ReplicaView) -> Reply:
    fields: dict[str, Reply] = {
        "node": view.node,
        "role": view.role,
        "up": view.up,
        "state": view.state,
        "entries": [[f"{actor:016x}", timestamp] for actor, timestamp in view.entries],
        "siblings": view.siblings,
        "bytes": view.bytes,
        "holds": view.holds,
    }
    if (state := view.exact) is not None:
        fields["exact"] = {
            "role": state.role,
            "promised": _ballot(state.promised),
            "position": {"ballot": _ballot(state.position.ballot), "stamp": state.position.stamp},
            "condition": state.condition,
            "is_voter": state.is_voter,
        }
    return fields


def use(call: Call) -> Reply:
    """SADIK.USE bucket: the bucket of this connection's later commands, 1 to 255 bytes."""
    bucket = call.arguments[1]
    # Reading the properties checks the name, and creates nothing.
    call.server.node.buckets.properties(bucket)
    refuse_spare(bucket)
    call.session.bucket = bucket
    return OK


def quorum(call: Call) -> Reply:
    """SADIK.QUORUM [R q] [W q] [PR n] [PW n]: sets the default quorums of this connection.

    Without arguments, the buckets' quorums apply again.
    """
    options = _options(1, _QUORUMS, call.arguments)
    call.session.quorums = None if options is DEFAULT else options
    return OK


def layout(call: Call) -> Reply:
    """SADIK.LAYOUT [tag]: the nodes of each partition as JSON, for token-aware clients.

    The reply is null if the document still has the given tag.
    """
    about, bucket, known = call.server.node.about, call.session.bucket, call.arguments[1:]
    if len(known) > 1:
        raise wrong_arity_error("sadik.layout")
    if known and known[0] == about.client_layout_tag(bucket).encode():
        return None
    return msgspec.json.encode(about.client_layout(bucket))


_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "denyoom", "fast")
_GROUP: Final = "sadik"

WRITE: Final = Command(
    *("sadik.write", 3, _WRITE, 1, 1, 1, _GROUP, "0.3.0", "Writes a value with its metadata.", write),
    options=_options_of_write,
    blind=always_blind,
)

ROWS: Final = (
    Command(
        *("sadik.get", -2, _READ, 1, 1, 1, _GROUP, "0.1.0", "Returns siblings and their context.", get),
        options=_options_of_get,
    ),
    Command(
        *("sadik.put", -4, _WRITE, 1, 1, 1, _GROUP, "0.1.0", "Replaces the siblings in a context.", put),
        options=partial(_options, 4, _WRITE_OPTIONS),
        blind=always_blind,
    ),
    Command(
        *(
            "sadik.del",
            -3,
            ("write", "fast"),
            1,
            1,
            1,
            _GROUP,
            "0.1.0",
            "Deletes the siblings in a context.",
            delete,
        ),
        options=partial(_options, 3, _DELETE_OPTIONS),
        blind=always_blind,
    ),
    Command(
        *(
            "sadik.explain",
            2,
            ("readonly",),
            1,
            1,
            1,
            _GROUP,
            "0.1.0",
            "Shows each replica's copy of a key.",
        ),
        awaited=explain,
    ),
    Command(
        *(
            "sadik.layout",
            -1,
            ("loading", "stale"),
            0,
            0,
            0,
            _GROUP,
            "0.3.0",
            "Shows which nodes hold each partition.",
            layout,
        ),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("sadik.quorum", -1, ("loading", "stale", "fast"), 0, 0, 0, _GROUP, "0.1.0"),
        "Sets this connection's quorums.",
        quorum,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("sadik.use", 2, ("loading", "stale", "fast"), 0, 0, 0, _GROUP, "0.1.0"),
        "Selects a bucket by name.",
        use,
        right=Permission.AUTHENTICATED,
    ),
)
