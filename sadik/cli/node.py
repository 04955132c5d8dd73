"""``sadik-node``: parses the command line, runs one node, and maps failures to exit codes.

Every failure prints one line on standard error, and has an exit code by which a service manager can tell the
causes apart:

==== ==============================================================================
0    stopped cleanly
2    a flag, a variable, the configuration file: nothing was touched
3    the data directory is locked by another process
4    the data directory has a newer format, or belongs to another cluster or node
5    an address cannot be bound
6    the storage failed
1    anything else: a bug (``--log-level debug`` adds the traceback)
==== ==============================================================================
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import re
import socket
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

import sadik
from sadik.cli.options import collect, flag_of, nearest
from sadik.config import SETTINGS, build
from sadik.env.imports import server_imports
from sadik.env.standard_streams import drop_output, reopen_closed_streams
from sadik.errors import DirectoryLocked, InvalidRequest, SadikError, StorageError, WrongFormat
from sadik.settings import Address, unquoted

if TYPE_CHECKING:
    from sadik.config import LogConfig, NodeConfig
    from sadik.settings import Setting

PROGRAM: Final = "sadik-node"

EXIT_OK: Final = 0
EXIT_BUG: Final = 1
EXIT_USAGE: Final = 2
EXIT_LOCKED: Final = 3
EXIT_FORMAT: Final = 4
EXIT_BIND: Final = 5
EXIT_STORAGE: Final = 6
EXIT_INTERRUPTED: Final = 130
"""The exit code after a Ctrl-C during the start, as shells report it."""

# The errors of bind(2). A forbidden directory gives EACCES too, but that error names a file.
_BIND_ERRORS: Final = frozenset(
    {errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES, errno.EPERM, errno.EAFNOSUPPORT}
)
# The event loop's message for a failed bind.
_BIND_MESSAGE: Final = re.compile(
    r"error while attempting to bind on address \('([^']+)', (\d+)[^)]*\): (.+)"
)


class _NodeCommand(click.Command):
    """A command whose help has a section per component."""

    def format_options(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        groups: dict[str, list[tuple[str, str]]] = {}
        for parameter in self.get_params(context):
            option = SETTINGS.get(parameter.name or "")
            record = parameter.get_help_record(context)
            if record is not None:
                groups.setdefault(option.group if option else "General", []).append(record)
        # The most used options come first.
        for group in sorted(groups, key=lambda name: name != "Node"):
            with formatter.section(group):
                formatter.write_dl(groups[group], col_max=36)


def _option(setting: Setting) -> click.Option:
    flag = flag_of(setting.name)
    if setting.kind == "flag":
        return click.Option([f"{flag}/--no-{flag[2:]}", setting.name], default=None, help=setting.help)
    metavar = {
        "address": "HOST:PORT",
        "peer": "HOST:PORT",
        "peers": "HOST:PORT",
        "bytes": "BYTES",
        "choice": "|".join(setting.choices),
        "count": "N",
        "file": "FILE",
        "milliseconds": "MS",
        "path": "DIR",
        "secret": "FILE",
        "text": "NAME",
    }[setting.kind]
    notes = []
    if setting.default not in (None, ()):
        notes.append(f"default: {setting.spell(setting.default)}")
    if setting.high and setting.kind != "secret":
        notes.append(f"{setting.spell(setting.low)} to {setting.spell(setting.high)}")
    note = f"  [{'; '.join(notes)}]" if notes else ""
    multiple = setting.kind == "peers"
    default = () if multiple else None
    return click.Option(
        [flag, setting.name], default=default, multiple=multiple, metavar=metavar, help=setting.help + note
    )


def command() -> click.Command:
    """The click command; invoking it gives what was on the command line, by option name."""

    def callback(**given: Any) -> dict[str, Any]:
        return {name: value for name, value in given.items() if value not in (None, ())}

    config = click.Option(
        ["--config"], metavar="FILE", help='TOML file with the same names, as in resp = "[::1]:7379".'
    )
    node_command = _NodeCommand(
        name=PROGRAM,
        callback=callback,
        params=[*(_option(setting) for setting in SETTINGS.values()), config],
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
        help="Run one Sadik node until SIGTERM.\n\n"
        "Without options, the node starts a new single-node cluster on this machine. To add a node, give it "
        "its own directory and addresses, pass the --peer address of a running node as --seed-node, and run "
        "`sadik join`. `sadik demo` starts a three-node cluster.\n\n"
        "You can also set each option by an environment variable (SADIK_SYNC_INTERVAL_MS for "
        "--sync-interval-ms) or in the TOML file (sync_interval_ms). Flags override variables, and variables "
        "override the file. Sizes may be written as 64KiB, 16MiB, 1GiB; times as 500ms, 10s, 5m, 2h, 10d.",
        epilog="Exit codes: 0 clean stop, 2 bad option, 3 directory locked, 4 wrong format or other cluster, "
        "5 cannot bind, 6 storage failed, 1 anything else.",
    )
    version = click.version_option(sadik.__version__, prog_name=PROGRAM, message="%(prog)s %(version)s")
    return version(node_command)


def options_of(arguments: Sequence[str]) -> dict[str, Any]:
    """Parse a command line into values by option name, for ``configure``. Raises click.UsageError."""
    context = command().make_context(PROGRAM, [*arguments])
    return {name: value for name, value in context.params.items() if value not in (None, ())}


def configure(given: Mapping[str, Any], environment: Mapping[str, str]) -> NodeConfig:
    """The configuration from all sources.

    Raises:
        InvalidRequest: An option is wrong. The message is one line for the operator.
    """
    flags = dict(given)
    file = flags.pop("config", None) or unquoted(environment.get("SADIK_CONFIG", "")) or None
    return build(collect(flags, environment, file))


def exit_code(error: BaseException) -> int:
    """The exit code for an error that has ended the node."""
    match error:
        case InvalidRequest():
            return EXIT_USAGE
        case DirectoryLocked():
            return EXIT_LOCKED
        case WrongFormat():
            return EXIT_FORMAT
        case StorageError():
            return EXIT_STORAGE
        case socket.gaierror():
            return EXIT_BIND
        case OSError():
            if error.filename is None and error.errno in _BIND_ERRORS:
                return EXIT_BIND
            return EXIT_STORAGE
        case _:
            return EXIT_BUG


def _denied_path(error: BaseException | None) -> str | None:
    """The file whose permissions have caused a storage error."""
    if error is None or exit_code(error) != EXIT_STORAGE:
        return None
    return error.filename if isinstance(error, PermissionError) else _denied_path(error.__cause__)


def _describe(error: BaseException) -> str:
    if path := _denied_path(error):
        from sadik.storage.log_directory import PERMISSIONS_ADVICE

        text = f"Permission denied: {path}. The node runs as user {os.geteuid()}. {PERMISSIONS_ADVICE}"
    elif isinstance(error, SadikError):
        text = str(error)
    elif isinstance(error, socket.gaierror):
        text = f"cannot resolve a listen address: {error.strerror}"
    elif isinstance(error, OSError) and (bind_failure := _BIND_MESSAGE.fullmatch(error.strerror or "")):
        address = Address(bind_failure[1], int(bind_failure[2]))
        text = f"cannot listen on {address}: {bind_failure[3]} (see --resp, --http and --peer)"
    elif isinstance(error, OSError) and error.strerror:
        text = error.strerror if error.filename is None else f"{error.strerror}: {error.filename}"
    else:
        text = f"internal error: {type(error).__name__}: {error}"
    return " ".join(text.split())


def main(
    arguments: Sequence[str] | None = None,
    *,
    environment: Mapping[str, str] | None = None,
    run: Callable[[NodeConfig], int] | None = None,
) -> int:
    """Run a node; returns the exit code.

    Args:
        arguments: Without the program's name; None: those of this process.
        environment: None: that of this process.
        run: The function that runs the node; None: ``sadik.api.supervision.supervisor.run``.
    """
    reopen_closed_streams()
    try:
        given = command().main(args=arguments, prog_name=PROGRAM, standalone_mode=False)
        sys.stdout.flush()
    except OSError as error:
        drop_output()
        return _fail(f"cannot write to standard output: {error.strerror}", EXIT_BUG)
    except click.NoSuchOption as error:
        meant = nearest(error.option_name, map(flag_of, SETTINGS))
        return _fail(f"No such option '{error.option_name}'{meant} (see {PROGRAM} --help)", EXIT_USAGE)
    except click.ClickException as error:
        return _fail(f"{error.format_message()} (see {PROGRAM} --help)", EXIT_USAGE)
    if isinstance(given, int):
        return given  # The help or the version has been shown.

    def start() -> int:
        config = configure(given, os.environ if environment is None else environment)
        return _guarded(lambda: (run or _serve)(config), config.log)

    return _guarded(start, None)


def _guarded(work: Callable[[], int], log: LogConfig | None) -> int:
    """Run ``work``, and return its exit code. An exception becomes one line on standard error."""
    try:
        return work()
    except KeyboardInterrupt:
        return _fail("interrupted", EXIT_INTERRUPTED)
    except Exception as error:  # noqa: BLE001  (the last resort of a program: one line and a code)
        if log is None or log.format == "text":
            if log is not None and log.level == "debug":
                traceback.print_exc()
            return _fail(_describe(error), exit_code(error))
        from sadik.api.logs import announce

        announce(f"{PROGRAM}: {_describe(error)}", log, logging.ERROR)
        return exit_code(error)


def _serve(config: NodeConfig) -> int:
    # The import is late, so --help and usage errors do not wait for the server's libraries.
    with server_imports():
        from sadik.api.supervision import supervisor

    return supervisor.run(config, _guarded)


def _fail(text: str, code: int) -> int:
    # The exit code must be returned even if standard error is closed.
    with contextlib.suppress(OSError):
        line = "".join(c if c.isprintable() else "?" for c in " ".join(text.split()))
        print(f"{PROGRAM}: {line}", file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main())
