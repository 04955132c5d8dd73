"""The Pub/Sub commands, such as PUBLISH and SUBSCRIBE. ``api/resp/pubsub/subscriptions.py`` holds the
subscriptions.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import add
from typing import Any, Final

from sadik.api.resp.commands.server_side import server_of
from sadik.api.resp.pubsub.subscriptions import subscription_count
from sadik.commands.core.arguments import wrong_arity_error
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import push
from sadik.commands.core.session import Session
from sadik.commands.core.values import Encoded, Failure, Reply, unwrapped
from sadik.commands.execution.commit_order import check_channels, check_message
from sadik.features.access.permissions import Permission
from sadik.ids import NodeId


def publish(call: Call, is_sharded: bool = False) -> Reply:
    """PUBLISH and SPUBLISH channel message: answers how many subscribers of this node get it."""
    _, channel, message = call.arguments
    check_message(call.server, call.arguments)
    session = call.session
    return server_of(call).pubsub.publish(channel, message, session.bucket, session.id, is_sharded=is_sharded)


def subscribe(call: Call) -> Reply:
    """SUBSCRIBE channel [channel ...]."""
    channels = call.arguments[1:]
    check_channels(channels)
    counts = server_of(call).pubsub.subscribe(call.session, channels)
    return _confirmations(call, b"subscribe", channels, counts)


def psubscribe(call: Call) -> Reply:
    """PSUBSCRIBE pattern [pattern ...]."""
    patterns = call.arguments[1:]
    counts = server_of(call).pubsub.subscribe_patterns(call.session, patterns)
    return _confirmations(call, b"psubscribe", patterns, counts)


def unsubscribe(call: Call) -> Reply:
    """UNSUBSCRIBE [channel ...]: without one, all channels."""
    channels = call.arguments[1:] or list(call.session.channels)
    counts = server_of(call).pubsub.unsubscribe(call.session, channels)
    return _confirmations(call, b"unsubscribe", channels, counts)


def punsubscribe(call: Call) -> Reply:
    """PUNSUBSCRIBE [pattern ...]: without one, all patterns."""
    patterns = call.arguments[1:] or list(call.session.patterns)
    counts = server_of(call).pubsub.unsubscribe_patterns(call.session, patterns)
    return _confirmations(call, b"punsubscribe", patterns, counts)


def ssubscribe(call: Call) -> Reply:
    """SSUBSCRIBE channel [channel ...]. The channels may have different slots."""
    channels = call.arguments[1:]
    check_channels(channels)
    counts = server_of(call).pubsub.subscribe_sharded(call.session, channels)
    return _confirmations(call, b"ssubscribe", channels, counts)


def sunsubscribe(call: Call) -> Reply:
    """SUNSUBSCRIBE [channel ...]: without one, all sharded channels."""
    channels = call.arguments[1:] or list(call.session.shard_channels)
    counts = server_of(call).pubsub.unsubscribe_sharded(call.session, channels)
    return _confirmations(call, b"sunsubscribe", channels, counts)


def _confirmations(call: Call, word: bytes, names: Sequence[bytes], counts: Sequence[int]) -> Reply:
    """One message for each name. If no subscription has ended, one message without a name."""
    protocol = call.session.protocol
    if not names:
        count = subscription_count(call.session, is_sharded=word == b"sunsubscribe")
        return Encoded(push([word, None, count], protocol))
    # Counts are missing if the client has gone.
    return Encoded(b"".join(push([word, *pair], protocol) for pair in zip(names, counts, strict=False)))


def _listeners(call: Call, is_sharded: bool) -> dict[bytes, dict[int, Session]]:
    pubsub = server_of(call).pubsub
    return pubsub.shard_channels if is_sharded else pubsub.channels


async def channels(call: Call, is_sharded: bool = False) -> Reply:
    """PUBSUB CHANNELS and SHARDCHANNELS [pattern]: the channels of all nodes that can be reached."""
    if len(call.arguments) > 3:
        raise wrong_arity_error(call.job.command.name)
    names = _listeners(call, is_sharded)
    found = set(names if len(call.arguments) == 2 else filter(matcher(call.arguments[2]), names))
    for channels in _values(await _ask_others(call, *call.arguments)):
        found.update(channels)
    return list(found)


async def numsub(call: Call, is_sharded: bool = False) -> Reply:
    """PUBSUB NUMSUB and SHARDNUMSUB [channel ...]: subscribers at all nodes that can be reached."""
    names = call.arguments[2:]
    counts = [len(_listeners(call, is_sharded).get(name, ())) for name in names]
    for pairs in _values(await _ask_others(call, *call.arguments)):
        counts = list(map(add, counts, pairs[1::2], strict=False))
    return [part for pair in zip(names, counts, strict=True) for part in pair]


async def numpat(call: Call) -> Reply:
    """PUBSUB NUMPAT: how many patterns there are at all nodes that can be reached."""
    found = set(server_of(call).pubsub.patterns)
    if call.session.from_node:
        return len(found)
    replies = await _ask_others(call, b"PUBSUB", b"PATTERNS")
    for patterns in _values(replies):
        found.update(patterns)
    return len(found)


def patterns(call: Call) -> Reply:
    """PUBSUB PATTERNS: the patterns of this node."""
    return list(server_of(call).pubsub.patterns)


def _values(replies: dict[NodeId, Reply]) -> list[Any]:
    """The Python values of the replies that are no errors."""
    return [unwrapped(reply) for reply in replies.values() if not isinstance(reply, Failure)]


async def _ask_others(call: Call, *command: bytes) -> dict[NodeId, Reply]:
    """Replies of the other nodes that have subscribers. Empty if the command has come from a node.

    Also empty for a Redis Cluster client, because it asks each node itself and adds up the replies.
    """
    nodes, session = server_of(call).pubsub.listening, call.session
    is_local = session.from_node or session.cluster is not None
    return {} if is_local or not nodes else await server_of(call).ask(nodes, *command)


_OPEN: Final = ("pubsub", "loading", "stale")
_LISTENING: Final = ("pubsub", "noscript", "loading", "stale", "no_multi")
"""Flags of the subscription commands. In MULTI their confirmations would end up in the reply of EXEC."""
_GROUP: Final = "pubsub"
_SHARDED: Final = (0, 0, 0, _GROUP, "7.0.0")

ROWS: Final = (
    Command(
        *("publish", 3, (*_OPEN, "fast"), 0, 0, 0, _GROUP, "2.0.0", "Sends a message to a channel."),
        handler=publish,
        right=Permission.WRITE,
    ),
    Command(
        *("subscribe", -2, _LISTENING, 0, 0, 0, _GROUP, "2.0.0", "Subscribes to channels."),
        handler=subscribe,
        right=Permission.READ,
    ),
    Command(
        *("unsubscribe", -1, _LISTENING, 0, 0, 0, _GROUP, "2.0.0", "Unsubscribes from channels."),
        handler=unsubscribe,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("psubscribe", -2, _LISTENING, 0, 0, 0, _GROUP, "2.0.0", "Subscribes to channel patterns."),
        handler=psubscribe,
        right=Permission.READ,
    ),
    Command(
        *("punsubscribe", -1, _LISTENING, 0, 0, 0, _GROUP, "2.0.0", "Unsubscribes from channel patterns."),
        handler=punsubscribe,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("spublish", 3, (*_OPEN, "fast"), *_SHARDED, "Sends a message to a sharded channel."),
        handler=partial(publish, is_sharded=True),
        right=Permission.WRITE,
    ),
    Command(
        *("ssubscribe", -2, _LISTENING, *_SHARDED, "Subscribes to sharded channels."),
        handler=ssubscribe,
        right=Permission.READ,
    ),
    Command(
        *("sunsubscribe", -1, _LISTENING, *_SHARDED, "Unsubscribes from sharded channels."),
        handler=sunsubscribe,
        right=Permission.AUTHENTICATED,
    ),
    container(
        "pubsub",
        _GROUP,
        "2.8.0",
        "Shows the subscriptions.",
        (
            Command(
                *("pubsub|channels", -2, _OPEN, 0, 0, 0, _GROUP, "2.8.0", "Lists channels with subscribers."),
                awaited=channels,
                right=Permission.READ_ALL,
            ),
            Command(
                *("pubsub|numsub", -2, _OPEN, 0, 0, 0, _GROUP, "2.8.0", "Counts subscribers of channels."),
                awaited=numsub,
                right=Permission.READ,
            ),
            Command(
                *("pubsub|shardchannels", -2, _OPEN, *_SHARDED, "Lists sharded channels with subscribers."),
                awaited=partial(channels, is_sharded=True),
                right=Permission.READ_ALL,
            ),
            Command(
                *("pubsub|shardnumsub", -2, _OPEN, *_SHARDED, "Counts subscribers of sharded channels."),
                awaited=partial(numsub, is_sharded=True),
                right=Permission.READ,
            ),
            Command(
                *("pubsub|numpat", 2, _OPEN, 0, 0, 0, _GROUP, "2.8.0", "Counts the subscribed patterns."),
                awaited=numpat,
                right=Permission.READ,
            ),
            Command(
                *(
                    "pubsub|patterns",
                    2,
                    _OPEN,
                    0,
                    0,
                    0,
                    _GROUP,
                    "0.3.0",
                    "Lists the subscribed patterns on this node.",
                ),
                handler=patterns,
                right=Permission.READ_ALL,
            ),
        ),
    ),
)
