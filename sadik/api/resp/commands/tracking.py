"""The subcommands of CLIENT for client-side caching (``api/resp/pubsub/tracking.py``)."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from sadik.api.resp.commands.server_side import server_of
from sadik.api.resp.pubsub.tracking import CACHING, Tracker
from sadik.api.resp.pubsub.tracking_redirects import RedirectRequest, RedirectTarget
from sadik.commands.core.arguments import SYNTAX_ERROR, as_text, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply, Unordered
from sadik.errors import LimitReached
from sadik.features.access.permissions import Permission

PREFIXES_MAX: Final = 1024
PREFIX_BYTES_MAX: Final = 65_536
"""The most bytes of all prefixes of one connection together."""
_OFF_FIRST: Final = (
    "before disabling tracking for this client, and then re-enabling it with a different mode."
)


def _tracker_of(call: Call) -> Tracker | None:
    return server_of(call).tracking.trackers.get(call.session.id)


async def tracking(call: Call) -> Reply:
    """CLIENT TRACKING ON | OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]."""
    table, switch = server_of(call).tracking, option_word(call.arguments[2])
    words: set[bytes] = set()
    prefixes: list[bytes] = []
    target = None
    rest = iter(call.arguments[3:])
    for word in map(option_word, rest):
        if word in (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            words.add(word)
        elif word not in (b"PREFIX", b"REDIRECT") or (operand := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        elif word == b"PREFIX":
            prefixes.append(operand)
        elif target is None:
            target = await _find_redirect(call, parse_integer(operand))
        else:
            raise CommandError("ERR A client can only redirect to a single other client")
    if switch == b"OFF":
        table.stop(call.session)
    elif switch == b"ON":
        current = _tracker_of(call)
        if prefixes and b"BCAST" not in words:
            raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
        if (mode := _mode_of(words, current)) == "bcast":
            prefixes = _merged_prefixes([] if current is None else current.prefixes, prefixes)
        await table.start(call.session, mode, prefixes, target, noloop=b"NOLOOP" in words)
    else:
        raise CommandError(SYNTAX_ERROR)
    return OK


async def _find_redirect(call: Call, client: int) -> RedirectTarget:
    """The connection for REDIRECT. Only an operator may send messages to the connections of other users."""
    user = call.session.user
    request = RedirectRequest(client, "" if user.may(Permission.OPERATE, call.session.bucket) else user.name)
    target = await server_of(call).tracking.redirects.find(request, server_of(call).node.members.linked())
    if target is None:
        raise CommandError("ERR The client ID you want redirect to does not exist")
    return target


def _mode_of(words: set[bytes], current: Tracker | None) -> str:
    modes = {word.decode().lower() for word in words} - {"noloop"}
    if current is not None and (current.mode == "bcast") != ("bcast" in modes):
        raise CommandError(f"ERR You can't switch BCAST mode on/off {_OFF_FIRST}")
    if len(modes) > 1 and "bcast" in modes:
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if len(modes) > 1:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if current is not None and {current.mode, *modes} == {"optin", "optout"}:
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {_OFF_FIRST}")
    return "".join(modes)


def _merged_prefixes(known: list[bytes], given: list[bytes]) -> list[bytes]:
    """Add prefixes to those of a connection, and sort them. The empty prefix stands for all keys."""
    if len(known) + len(given) > PREFIXES_MAX or sum(map(len, known + given)) > PREFIX_BYTES_MAX:
        raise LimitReached(
            f"too many tracking prefixes: the limit per connection is {PREFIXES_MAX} prefixes and "
            f"{PREFIX_BYTES_MAX} bytes in total"
        )
    if not given:
        return [b""]
    prefixes = sorted(known + given)
    for pair in pairwise(prefixes):
        if pair[1].startswith(pair[0]):
            prefix, other = sorted(pair, key=(given + known).index)
            kind = "an existing" if other in known else "another provided"
            raise CommandError(
                f"ERR Prefix '{as_text(prefix)}' overlaps with {kind} prefix '{as_text(other)}'. "
                "Prefixes for a single client must not overlap."
            )
    return prefixes


def caching(call: Call) -> Reply:
    """CLIENT CACHING YES | NO. The tracker acts on it, because it sees the commands in their order."""
    tracker, word = _tracker_of(call), option_word(call.arguments[2])
    if tracker is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT "
            "mode enabled"
        )
    if word not in CACHING:
        raise CommandError(SYNTAX_ERROR)
    if tracker.mode != CACHING[word]:
        raise CommandError(
            f"ERR CLIENT CACHING {word.decode()} is only valid when tracking is enabled in "
            f"{CACHING[word].upper()} mode."
        )
    return OK


def redirect_of(tracker: Tracker | None) -> int:
    """The id of the connection that gets the invalidations; 0 for the same one, and -1 without tracking."""
    return -1 if tracker is None else 0 if tracker.redirect is None else tracker.redirect.client


def get_redirect(call: Call) -> Reply:
    """CLIENT GETREDIR."""
    return redirect_of(_tracker_of(call))


def tracking_info(call: Call) -> Reply:
    """CLIENT TRACKINGINFO."""
    if (tracker := _tracker_of(call)) is None:
        return {"flags": Unordered(["off"]), "redirect": -1, "prefixes": []}
    flags = {
        "on": True,
        tracker.mode: bool(tracker.mode),
        "caching-yes" if tracker.mode == "optin" else "caching-no": tracker.is_marked,
        "noloop": tracker.noloop,
        "broken_redirect": tracker.is_broken,
    }
    set_flags = Unordered([flag for flag, is_set in flags.items() if is_set])
    return {"flags": set_flags, "redirect": redirect_of(tracker), "prefixes": tracker.prefixes}


_ROW: Final = (("noscript", "loading", "stale"), 0, 0, 0, "connection")

ROWS: Final = (
    Command(
        *(
            "client|tracking",
            -3,
            *_ROW,
            "6.0.0",
            "Turns invalidation messages for client-side caching on or off.",
        ),
        awaited=tracking,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("client|caching", 3, *_ROW, "6.0.0", "Sets whether the next command's keys are tracked.", caching),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *(
            "client|getredir",
            2,
            *_ROW,
            "6.0.0",
            "Shows which client receives this connection's invalidations.",
            get_redirect,
        ),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *(
            "client|trackinginfo",
            2,
            *_ROW,
            "6.2.0",
            "Shows this connection's tracking settings.",
            tracking_info,
        ),
        right=Permission.AUTHENTICATED,
    ),
)
