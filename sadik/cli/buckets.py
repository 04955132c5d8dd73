"""``sadik bucket``: lists, configures and removes buckets through the HTTP API."""

from __future__ import annotations

import os
from typing import Any, Final
from urllib.parse import unquote_to_bytes

import click
from rich.text import Text

from sadik.cli.output import tables
from sadik.cli.remote import bucket_path
from sadik.cli.session import CliSession, RemoteCommand
from sadik.cli.users import LIMIT_TYPES, NO_LIMIT, OptionalNumber, OrderedGroup
from sadik.settings import Setting
from sadik.shell import quoted

_COPIES_MAX: Final = 16
_SIBLINGS_MAX: Final = 64
_COUNT: Final = Setting("count", "", 1, _COPIES_MAX)
_TIME: Final = Setting("milliseconds", "", 1, 1 << 48)
_DEFAULT: Final = "default"
_CONVERTING: Final = frozenset({"tags", "slots", "together", "partition", "consistent", "home"})
CONVERSION_S: Final = 86_400.0


class _CopiesParameter(click.ParamType[int | dict[str, int]]):
    """The number of replicas as an argument: a number, or one for each site, such as ``ams=2,fra=1``."""

    name = "copies"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> int | dict[str, int]:
        if value.isdecimal() and int(value):
            return int(value)
        pairs = [part.partition("=") for part in value.split(",")]
        if not all(site and number.isdecimal() for site, _, number in pairs):
            self.fail(
                f"must be a number, or one number per site as in ams=2,fra=1, not {value!r}", param, ctx
            )
        return {site: int(number) for site, _, number in pairs}


_QUORUM: Final = OptionalNumber(_COUNT, _DEFAULT, ("local", "each"))
_PRIMARIES: Final = OptionalNumber(_COUNT, _DEFAULT)
_PROPERTIES: Final = (
    click.Option(
        ["-n"],
        type=_CopiesParameter(),
        metavar="N",
        help="Replication factor, in total or per site: 3, or ams=2,fra=1.",
    ),
    click.Option(["-r"], type=_QUORUM, metavar="N", help="Read quorum: a number, local or each."),
    click.Option(["-w"], type=_QUORUM, metavar="N", help="Write quorum: a number, local or each."),
    click.Option(
        ["--pr"],
        type=_PRIMARIES,
        metavar="N",
        help="Minimum number of primary replicas in a read quorum.",
    ),
    click.Option(
        ["--pw"],
        type=_PRIMARIES,
        metavar="N",
        help="Minimum number of primary replicas in a write quorum.",
    ),
    click.Option(
        ["--home"],
        metavar="SITE",
        callback=lambda context, parameter, value: 0 if value in (_DEFAULT, NO_LIMIT) else value,
        help=f"Run all commands at this site, which gives them one order. '{NO_LIMIT}' removes the home.",
    ),
    click.Option(
        ["--lww/--no-lww"],
        default=None,
        help="Last write wins: keep only the newest value and discard concurrent writes.",
    ),
    click.Option(
        ["--resolver"],
        metavar="NAME",
        callback=lambda context, parameter, value: 0 if value == _DEFAULT else value,
        help="Sibling resolver for GET and the Python client: newest, oldest, greatest, or a plugin "
        "installed on the nodes.",
    ),
    click.Option(
        ["--ttl-ms"],
        type=OptionalNumber(_TIME),
        metavar="MS",
        help="Default TTL for values written without one, such as 10m or 1d.",
    ),
    click.Option(
        ["--siblings-max"],
        type=click.IntRange(1, _SIBLINGS_MAX),
        metavar="N",
        help="Reject writes that would leave more than N siblings.",
    ),
    click.Option(
        ["--tags/--no-tags"],
        default=None,
        help="Colocate keys with the same hash tag, such as {cart:7}:a and {cart:7}:b.",
    ),
    click.Option(
        ["--slots/--no-slots"],
        default=None,
        help="Place keys by hash slot, so that Redis Cluster clients route to the right node.",
    ),
    click.Option(
        ["--together/--no-together"],
        default=None,
        help="Store all keys in one partition, so that scripts and transactions can use any of them.",
    ),
    click.Option(
        ["--partition"],
        type=click.IntRange(0),
        metavar="N",
        help="Move a --together bucket to this partition and its nodes.",
    ),
    click.Option(
        ["--consistent/--no-consistent"],
        default=None,
        help="Make the bucket strongly consistent: a majority of replicas confirms every reply.",
    ),
    click.Option(
        ["--updates"],
        type=click.Choice(["one", "spread", "anywhere", _DEFAULT]),
        callback=lambda context, parameter, value: 0 if value == _DEFAULT else value,
        help="Where read-modify-write commands are coordinated: on 'one' node for all keys, 'spread' across "
        "nodes by key, or 'anywhere', which is faster but lets INCR return the same number to two clients.",
    ),
    click.Option(
        ["--requests-per-second"],
        type=LIMIT_TYPES["requests_per_second"],
        metavar="LIMIT",
        help="Cluster-wide rate limit, shared by all clients.",
    ),
    click.Option(
        ["--bytes", "bytes_max"],
        type=LIMIT_TYPES["bytes_max"],
        metavar="LIMIT",
        help="Storage quota, such as 10GiB.",
    ),
    click.Option(
        ["--evict/--no-evict"],
        default=None,
        help="Make the bucket a cache, which evicts keys when it reaches --bytes or memory runs low.",
    ),
    click.Option(
        ["--eviction"],
        metavar="POLICY",
        help="Eviction policy of a cache, named as in Redis's maxmemory-policy. Default: allkeys-lru.",
    ),
)


@click.group(cls=OrderedGroup)
def bucket() -> None:
    """Manage buckets: replication, quorums, TTLs and quotas.

    A bucket is created by its first write.
    """


@bucket.command("list", cls=RemoteCommand)
@click.pass_obj
def list_(session: CliSession) -> None:
    """List all buckets."""
    document = session.remote.get("/v1/buckets")
    # Names are quoted only on a terminal, as ls does, because a script reads them without a shell.
    format_name = quoted if session.is_read_by_people else tables.printable
    names = [Text(format_name(unquote_to_bytes(name))) for name in document["buckets"]]
    session.show(document, *names)


@bucket.command(cls=RemoteCommand)
@click.argument("name")
@click.pass_obj
def show(session: CliSession, name: str) -> None:
    """Show the properties, limits and usage of bucket NAME."""
    document = session.remote.get(_path(name))
    session.show(document, *tables.status(document))


class _SetCommand(RemoteCommand):
    """A command that also takes properties by their JSON names: ``together=true``, ``ttl_ms=10m``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = {
            name: option
            for option in self.get_params(ctx)
            for name in option.opts
            if isinstance(option, click.Option)
        }
        words: list[str] = []
        has_name = is_value = False
        for number, word in enumerate(args):
            if word == "--":
                return super().parse_args(ctx, words + args[number:])
            is_plain = not (is_value or word.startswith("-"))
            words.append(_as_option(ctx, word) if is_plain and has_name else word)
            has_name |= is_plain
            is_value = not is_value and word in options and not options[word].is_flag
        return super().parse_args(ctx, words)


def _as_option(ctx: click.Context, word: str) -> str:
    name, has_value, value = word.partition("=")
    options = {option.name: option for option in _PROPERTIES}
    if not has_value or (option := options.get(name.replace("-", "_"))) is None:
        raise click.UsageError(
            f"invalid argument {word!r}: expected PROPERTY=VALUE; available properties: "
            f"{', '.join(map(str, options))}",
            ctx,
        )
    if not value:
        raise click.UsageError(f"{name}= needs a value", ctx)
    if option.is_flag:
        return (option.opts if click.BOOL.convert(value, option, ctx) else option.secondary_opts)[0]
    return option.opts[0] + ("=" if option.opts[0].startswith("--") else "") + value


def _change(session: CliSession, /, name: str, **given: Any) -> None:
    changes = {field: value for field, value in given.items() if value is not None}
    # The options parse "reset this property" as 0, which is sent as null. For ``partition``, 0 is a real
    # value.
    changes |= {
        field: None
        for field, value in changes.items()
        if value == 0 and value is not False and field != "partition"
    }
    if not changes:
        raise click.UsageError("specify at least one property to change")
    converts = not _CONVERTING.isdisjoint(changes)
    document = session.remote.patch(_path(name), changes, timeout_s=CONVERSION_S if converts else None)
    session.show(document, *tables.status(document))


bucket.add_command(
    _SetCommand(
        "set",
        params=[click.Argument(["name"], metavar="NAME [PROPERTY=VALUE]..."), *_PROPERTIES],
        callback=click.pass_obj(_change),
        short_help="Change a bucket's properties.",
        help="Change properties of bucket NAME and print the result. Omitted properties keep their values. "
        f"'{_DEFAULT}' resets a quorum, and '{NO_LIMIT}' removes a limit or the TTL.\n\nChanging tags, "
        "slots, together, partition or consistent starts an online conversion, which copies the keys and "
        "requires all nodes to be up, unless the bucket is empty. `sadik moves` shows its progress.",
    )
)


@bucket.command(cls=RemoteCommand)
@click.argument("name")
@click.pass_obj
def cancel(session: CliSession, name: str) -> None:
    """Cancel the conversion of bucket NAME."""
    session.remote.ask("DELETE", _path(name).replace("/buckets/", "/conversions/", 1))
    session.show({"cancelled": name}, Text(f"{quoted(name)} is unchanged"))


@bucket.command(cls=RemoteCommand)
@click.argument("name")
@click.pass_obj
def remove(session: CliSession, name: str) -> None:
    """Delete bucket NAME with its keys and properties."""
    session.remote.ask("DELETE", _path(name))
    session.show({"removed": name}, Text(f"{quoted(name)} is removed"))


def _path(name: str) -> str:
    if not name:
        raise click.UsageError("the bucket name must not be empty")
    return bucket_path(os.fsencode(name))
