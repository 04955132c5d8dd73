"""The options that all commands of ``sadik`` share: node, credentials, and output format.

``RemoteCommand`` parses them into a ``CliSession``, through which a command contacts nodes and prints its
result.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import click
from click.core import ParameterSource
from rich.console import Console, RenderableType
from rich.text import Text

from sadik.cli.options import collect, read_secret
from sadik.cli.output.fitting import WIDTH_MAX
from sadik.cli.remote import Remote, RemoteError
from sadik.env.certificates import client_context
from sadik.errors import InvalidRequest
from sadik.settings import Address, unquoted
from sadik.shell import quoted

PROGRAM: Final = "sadik"
NODE_DEFAULT: Final = "127.0.0.1:7380"
EXIT_CODES: Final = (
    "Exit codes: 0 success, 1 rejected or failed, 2 usage error, 3 unknown (a change may have been applied)."
)
_TLS: Final = ("tls_ca", "tls_cert", "tls_key")
_SHARED_OPTIONS: Final = ("address", "user", "secret_file", *_TLS, "tls_name", "as_json", "wide")
_GIVEN: Final = "sadik.connection_options"
"""The key in ``click.Context.meta`` of the connection options on the command line."""
COMMAND_START: Final = re.compile(r"(?:^ +|`|Commit it: )sadik(?= [a-z])")
"""The start of a command in a message, up to the end of the program's name."""


@dataclass(frozen=True, slots=True)
class CliSession:
    """The settings of one run of ``sadik``: the node to ask, and the output format.

    Attributes:
        remote: The node to ask.
        as_json: Print JSON instead of tables.
        wide: Show every column, however narrow the terminal is.
        options: The connection options of the command line, which each printed command gets.
    """

    remote: Remote
    as_json: bool
    wide: bool = False
    options: str = ""

    @classmethod
    def of(cls, given: dict[str, Any], options: str = "") -> CliSession:
        """Make a session from the shared options. Raises click.UsageError."""
        names = [name.strip() for name in (given["address"] or NODE_DEFAULT).split(",")]
        is_secure = any(name.lower().startswith("https://") for name in names)
        try:
            addresses = [Address.parse(name, "https" if is_secure else "http") for name in names if name]
        except InvalidRequest as error:
            raise click.UsageError(f"--node {error}") from None
        if not addresses or any(address.port == 0 for address in addresses):
            raise click.UsageError("the port in --node must not be 0")
        if given["tls_name"] and not re.fullmatch(
            r"[\w:-]{1,63}(\.[\w-]{1,63})*", given["tls_name"], re.ASCII
        ):
            raise click.UsageError(f"--tls-name must be a host name, not {given['tls_name']!r}")
        try:
            secret = read_secret(given["secret_file"]) if given["secret_file"] else None
        except InvalidRequest as error:
            raise click.UsageError(f"--secret-file {error}") from None
        try:
            named = collect({name: given[name] for name in _TLS if given[name]}, {}, None)
            files = {name: str(path) for name, path in named.items()}
            tls = client_context(*map(files.get, _TLS)) if files or is_secure else None
        except InvalidRequest as error:
            raise click.UsageError(str(error)) from None
        if given["user"] and secret is None:
            raise click.UsageError("--user needs --secret-file with the user's password")
        tls_names = dict.fromkeys(addresses, given["tls_name"]) if given["tls_name"] else None
        remote = Remote(
            addresses[0], secret, user=given["user"] or "", tls=tls, tls_names=tls_names, others=addresses[1:]
        )
        return cls(remote, bool(given["as_json"]), bool(given["wide"]), options)

    @property
    def is_read_by_people(self) -> bool:
        """Whether the answer goes to a terminal, and not to a program."""
        return not self.as_json and sys.stdout.isatty()

    def all_remotes(self, members: Iterable[Mapping[str, Any]] | None = None) -> dict[str, Remote]:
        """A ``Remote`` for each member that is alive or suspect, by name.

        Args:
            members: Entries of nodes or processes; None for all nodes.
        Raises:
            RemoteError: No answer, or a member has no HTTP address of its own.
        """
        remotes: dict[str, Remote] = {}
        for member in self.remote.get("/v1/members")["members"] if members is None else members:
            if member["state"] not in ("alive", "suspect"):
                continue
            if not member["http"]:
                detail = (
                    f"the HTTP address of {member['node']} is unknown: "
                    "contact each node separately with --node"
                )
                raise RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"})
            remote = self.remote.at(Address.parse(member["http"]))
            if other := next(
                (name for name, known in remotes.items() if known.address == remote.address), None
            ):
                # One node would answer for both, as on two machines with the default address.
                detail = (
                    f"{other} and {member['node']} have the same HTTP address, {remote.address}: "
                    "start each with an --http address that is reachable from this machine"
                )
                raise RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"})
            if member["state"] == "suspect":
                try:
                    remote.get("/health")
                except RemoteError:
                    continue
            remotes[member["node"]] = remote
        return remotes

    def show(self, document: object, *parts: RenderableType) -> None:
        """Print ``document`` with ``--json``, and otherwise ``parts``."""
        if self.as_json:
            print(json.dumps(document, indent=2))
            return
        console = people(wide=self.wide)
        for part in map(self.pasteable, parts):
            # A command that the console has wrapped cannot be pasted.
            console.print(part, soft_wrap=isinstance(part, Text | str) and "sadik " in str(part))

    def note(self, text: str, style: str = "") -> None:
        """Print a remark on standard error, apart from the answer."""
        if not self.as_json:
            people(stderr=True).print(self.pasteable(Text(text, style=style)), soft_wrap=True)

    def pasteable(self, part: RenderableType) -> RenderableType:
        """Add the connection options to each command in a text. Tables hold data, and stay as they are."""
        if not (self.options and isinstance(part, Text | str)):
            return part
        text = Text(part) if isinstance(part, str) else part
        ends = [match.end() for match in COMMAND_START.finditer(text.plain)]
        return Text(self.options).join(text.divide(ends))


def connection_options(context: click.Context) -> str:
    """The connection options given on the command line, each preceded by a space.

    Environment variables are left out, because they still apply when a command is pasted into the same shell.
    """
    return "".join(f" {flag} {quoted(value)}" for flag, value in context.meta.get(_GIVEN, {}).items())


def with_options(message: str, options: str) -> str:
    """Add ``connection_options`` to each command in an error message, so it goes to the same cluster."""
    return COMMAND_START.sub(lambda match: match[0] + options, message)


def people(*, stderr: bool = False, wide: bool = False) -> Console:
    """A console for human-readable output. Markup is off, so names and values are printed verbatim.

    It wraps no lines with ``wide``, or if the output is no terminal.
    """
    file = sys.stderr if stderr else sys.stdout
    is_unbroken = wide or not (file.isatty() or os.environ.get("COLUMNS"))
    width = WIDTH_MAX if is_unbroken else None
    return Console(file=file, width=width, markup=False, highlight=False, emoji=False)


class _SharedOption(click.Option):
    """A connection option. Its environment variable may be quoted, as in an environment file."""

    def process_value(self, ctx: click.Context, value: Any) -> Any:
        value = super().process_value(ctx, value)
        # An empty value overrides a variable, but only before the command's name.
        is_typed = ctx.get_parameter_source(str(self.name)) is ParameterSource.COMMANDLINE
        if is_typed and (value or ctx.parent is None):
            ctx.meta.setdefault(_GIVEN, {})[self.opts[0]] = value
        return value

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        return unquoted(super().resolve_envvar_value(ctx) or "") or None


def options(*, first: bool) -> list[click.Parameter]:
    """The shared options, of the program itself (``first``) or of one of its commands."""
    return [
        _SharedOption(
            ["--node", "address"],
            metavar="HOST:PORT",
            envvar="SADIK_NODE" if first else None,
            help="HTTP address of the node to contact, or a comma-separated list to try in order.  "
            f"[SADIK_NODE; default: {NODE_DEFAULT}]",
        ),
        _SharedOption(
            ["--user"],
            metavar="NAME",
            envvar="SADIK_USER" if first else None,
            help="Log in as this user, with the password in --secret-file.  [SADIK_USER]",
        ),
        _SharedOption(
            ["--secret-file"],
            metavar="FILE",
            envvar="SADIK_SECRET_FILE" if first else None,
            help="File containing the cluster secret, or the password of --user.  [SADIK_SECRET_FILE]",
        ),
        _SharedOption(
            ["--tls-ca"],
            metavar="FILE",
            envvar="SADIK_TLS_CA" if first else None,
            help="CA certificate for verifying nodes that use TLS.  [SADIK_TLS_CA; default with https:// in "
            "--node: the system's CAs]",
        ),
        _SharedOption(
            ["--tls-cert"],
            metavar="FILE",
            envvar="SADIK_TLS_CERT" if first else None,
            help="Client certificate for mutual TLS.  [SADIK_TLS_CERT]",
        ),
        _SharedOption(
            ["--tls-key"],
            metavar="FILE",
            envvar="SADIK_TLS_KEY" if first else None,
            help="Private key for --tls-cert.  [SADIK_TLS_KEY]",
        ),
        _SharedOption(
            ["--tls-name"],
            metavar="HOST",
            envvar="SADIK_TLS_NAME" if first else None,
            help="With TLS, the name that the certificate of --node must have, if it is not the host in "
            "--node.  [SADIK_TLS_NAME]",
        ),
        click.Option(["--json", "as_json"], is_flag=True, default=False, help="Print the result as JSON."),
        click.Option(
            ["--wide"],
            is_flag=True,
            default=False,
            help="Show all table columns, even if they exceed the terminal width.",
        ),
    ]


class RemoteCommand(click.Command):
    """A command that asks a node. It also takes the shared options, because people often write them last."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self.epilog = EXIT_CODES
        self.params += options(first=False)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command with a ``CliSession`` as the context's object."""
        outer = ctx.find_root().params
        given = {name: ctx.params.pop(name) or outer.get(name) for name in _SHARED_OPTIONS}
        session = ctx.obj = CliSession.of(given, connection_options(ctx))
        try:
            return super().invoke(ctx)
        except RemoteError as error:
            if session.as_json:
                # The error's line and code matter more than a full disk.
                with suppress(OSError):
                    session.show(error.document)
            error.args = (with_options(str(error), session.options),)
            raise
