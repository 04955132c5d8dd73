"""``sadik``: inspects and changes a cluster, reads and writes single keys, and runs a local demo.

The output is tables, or JSON with ``--json``. Each failure gives one line on standard error, and an exit
code:

==== ==============================================================================
0    done
1    refused or failed: surely nothing was changed; also a key that has no value
2    a wrong option or argument: nothing was asked
3    unknown: the write may have happened
4    only from ``can-stop``: the stop is unsafe, and waiting does not help
130  interrupted by Ctrl-C; 129 by SIGHUP, and 143 by SIGTERM
==== ==============================================================================
"""

from __future__ import annotations

import contextlib
import io
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

import click

import sadik
from sadik.cli import buckets, cluster, demo, users, values
from sadik.cli.remote import Remote, RemoteError
from sadik.cli.session import EXIT_CODES, PROGRAM, connection_options, options, with_options
from sadik.cli.sim import campaign, check, study
from sadik.cli.sim import commands as sim
from sadik.cli.termination import interrupting_on_termination
from sadik.env.standard_streams import drop_output, reopen_closed_streams

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_UNKNOWN: Final = 3
EXIT_INTERRUPTED: Final = 130
"""The exit code after Ctrl-C, as shells report it."""
_EXIT_SIGNAL_BASE: Final = 128


_MODULES: Final = {
    "backup": "backup.commands",
    "verify": "backup.commands",
    "restore": "backup.restore",
    "export": "transfer.commands",
    "import": "transfer.commands",
    "record": "record",
}
"""The modules of the commands that import server code. They are loaded only on demand."""


class _Program(click.Group):
    """The top-level command group, whose help lists the commands in the order of a tutorial."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        names = list(self.commands)
        index = names.index("bucket")
        return [*names[:index], *_MODULES, *names[index:]]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _MODULES:
            return super().get_command(ctx, cmd_name)
        module = import_module(f"sadik.cli.{_MODULES[cmd_name]}")
        commands: Sequence[click.Command] = module.COMMANDS
        return next(command for command in commands if command.name == cmd_name)


def command() -> click.Group:
    """The click command of the whole program."""

    def callback(**given: Any) -> None:
        context = click.get_current_context()
        if context.invoked_subcommand is None:
            click.echo(context.get_help())

    program = _Program(
        name=PROGRAM,
        callback=callback,
        invoke_without_command=True,
        params=options(first=True),
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
        help="Manage a Sadik cluster, and read and write keys. You can connect to any node.\n\nTo get "
        "started, run a local cluster with `sadik demo`, then try `sadik put greeting hello`, `sadik get "
        "greeting` and `sadik members` in another terminal. To deploy a cluster, start `sadik-node` on each "
        "machine.",
        epilog=EXIT_CODES,
    )
    for command in campaign.COMMANDS:
        sim.sim.add_command(command)
    for item in (
        demo.demo,
        *values.COMMANDS,
        *cluster.COMMANDS,
        buckets.bucket,
        users.user,
        sim.sim,
        study.study,
        check.check,
    ):
        program.add_command(item)
    version = click.version_option(sadik.__version__, prog_name=PROGRAM, message="%(prog)s %(version)s")
    return version(program)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program; returns the exit code.

    Args:
        arguments: Without the program's name; None: those of this process.
    """
    with interrupting_on_termination() as signals:
        code = _run(arguments)
    return _EXIT_SIGNAL_BASE + signals[0] if signals else code


def _run(arguments: Sequence[str] | None) -> int:
    Remote.wrote = False
    reopen_closed_streams()
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Names and bars have letters that the terminal's encoding may lack.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        code = command().main(args=arguments, prog_name=PROGRAM, standalone_mode=False)
        sys.stdout.flush()
        return code if isinstance(code, int) else EXIT_OK
    except click.Abort:
        return _fail("interrupted", EXIT_INTERRUPTED)
    except click.ClickException as error:
        context = getattr(error, "ctx", None)
        path = context.command_path if context is not None else PROGRAM
        message = with_options(error.format_message(), connection_options(context) if context else "")
        return _fail(f"{message} (see {path} --help)", EXIT_USAGE)
    except RemoteError as error:
        try:
            sys.stdout.flush()
        except OSError:
            drop_output()
        return _fail(str(error), EXIT_UNKNOWN if error.maybe_applied else EXIT_FAILED)
    except (BrokenPipeError, SystemExit):
        # The reader has closed the pipe. Click turns that into an exit if it notices it first.
        drop_output()
        return EXIT_UNKNOWN if Remote.wrote else EXIT_FAILED
    except OSError as error:
        # Usually standard output goes to a full disk.
        drop_output()
        code = EXIT_UNKNOWN if Remote.wrote else EXIT_FAILED
        return _fail(f"cannot write the output: {error.strerror or error}", code)


def _fail(text: str, code: int) -> int:
    line = " ".join(text.split())
    # The exit code must be returned even if standard error is closed.
    with contextlib.suppress(OSError):
        print(f"{PROGRAM}: {''.join(c if c.isprintable() else '?' for c in line)}", file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main())
