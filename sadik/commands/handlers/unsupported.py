"""Errors for commands that Sadik does not have. If Redis has the command, the error gives the reason.

The table of refused commands in the manual is made from these reasons.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sadik.commands.core.arguments import as_text
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError

CLUSTER_COMMANDS: Final = frozenset((b"cluster", b"readonly", b"readwrite", b"asking"))
"""Commands that exist only on the port for Redis Cluster clients."""
NO_CLUSTER: Final = "ERR This instance has cluster support disabled"
"""The error for cluster commands on the standalone port. It is Redis' text, which clients know."""

_ECHOED_MAX: Final = 128
"""The most characters that an error echoes of a command's name, and of all its arguments together."""

_NAMES_BY_REASON: Final = {
    "databases cannot be swapped atomically": "swapdb",
    "use EVAL instead of functions": """ fcall fcall_ro function|load function|delete
        function|list function|restore function|dump function|kill function|stats""",
    "a node cannot replicate from or to Redis": """
        replicaof slaveof psync sync replconf failover migrate""",
    "compaction is automatic": "bgrewriteaof",
    "use `--sync always` to fsync every write, or SAVE to fsync once": "waitaof",
    "`sadik status` shows which nodes are up": "cluster|count-failure-reports",
    "stop the node with SIGTERM": "shutdown",
    "use `sadik user` or ACL LIST": """
        acl|setuser acl|deluser acl|getuser acl|load acl|save acl|genpass acl|dryrun acl|log""",
    "`sadik join`, `leave` and `commit` change the nodes and their slots": """ cluster|addslots
        cluster|addslotsrange cluster|bumpepoch cluster|delslots cluster|delslotsrange cluster|failover
        cluster|flushslots cluster|forget cluster|meet cluster|replicate cluster|reset cluster|saveconfig
        cluster|set-config-epoch cluster|setslot""",
    "the nodes choose the master automatically; `--resp-sentinel-names` sets its name": """ sentinel|failover
        sentinel|monitor sentinel|remove sentinel|reset sentinel|set sentinel|config sentinel|flushconfig""",
    "nodes do not peer with Redis Sentinel servers": """ sentinel|is-master-down-by-addr sentinel|info-cache
        sentinel|pending-scripts sentinel|simulate-failure sentinel|debug""",
    "Redis modules cannot be loaded": "module",
    "there are no debugging commands": "debug lolwut pfdebug pfselftest script|debug",
    "the node sends no maintenance notifications": "client|maint_notifications",
    "clients cannot be paused": "client|pause client|unpause",
    "use INFO or the Prometheus metrics": """
        memory|stats memory|doctor memory|malloc-stats memory|purge latency|doctor latency|graph""",
}


def _display_name(name: str) -> str:
    return name.upper().replace("|", " ")


def _refusal_text(name: str, reason: str) -> str:
    if name == "waitaof":
        # Redisson probes for this command before its first lock, and continues only after "unknown command".
        return f"ERR unknown command '{_display_name(name)}': {reason}"
    return f"ERR {_display_name(name)} is not supported: {reason}"


_REFUSALS: Final = {
    name.encode(): _refusal_text(name, reason)
    for reason, names in _NAMES_BY_REASON.items()
    for name in names.split()
}


def refused_by_reason() -> dict[str, list[str]]:
    """The names of the refused commands for each reason, as the manual lists them."""
    return {reason: list(map(_display_name, names.split())) for reason, names in _NAMES_BY_REASON.items()}


def refusal(arguments: Sequence[bytes]) -> CommandError | None:
    """The error that explains why Sadik lacks a Redis command; None for any other name."""
    name = arguments[0].lower()
    reason = _REFUSALS.get(name)
    if reason is None and len(arguments) > 1:
        reason = _REFUSALS.get(name + b"|" + arguments[1].lower())
    return None if reason is None else CommandError(reason)


def unknown_command_error(commands: Mapping[bytes, Command], arguments: Sequence[bytes]) -> CommandError:
    """The error for a command that is not in ``commands``: Sadik's reason, or Redis' own text."""
    if (reason := refusal(arguments)) is not None:
        return reason
    name = as_text(arguments[0])
    if arguments[0].lower() in commands:
        subcommand = as_text(arguments[1])[:_ECHOED_MAX]
        return CommandError(f"ERR unknown subcommand '{subcommand}'. Try {name.upper()} HELP.")
    beginning = ""
    for argument in arguments[1:]:
        if len(beginning) >= _ECHOED_MAX:
            break
        beginning += f"'{as_text(argument)[: _ECHOED_MAX - len(beginning)]}' "
    return CommandError(f"ERR unknown command '{name[:_ECHOED_MAX]}', with args beginning with: {beginning}")
