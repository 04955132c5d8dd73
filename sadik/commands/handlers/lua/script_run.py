"""One run of a Lua script. ``redis.call`` invokes handlers in the transaction of the EVAL itself.

A script is atomic: it writes everything or nothing. Like any command, it is rerun if other replicas have
newer data than this node, and only the last run counts.

This module is compiled (``script_run.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Final

from sadik.commands.core.call import Call, run_command
from sadik.commands.core.command import PUBLISHES, NeedsAnswer, NeedsNode
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.footprint import check_footprint, check_script_memory
from sadik.commands.core.job import Job
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Failure, Reply, size_of, unwrapped
from sadik.commands.execution.commit_order import check_message
from sadik.commands.handlers.cross_partition import cross_slot_error, switch
from sadik.commands.handlers.lua.interpreter import LOGGER
from sadik.commands.handlers.lua.script_store import ScriptStore
from sadik.commands.monitoring.monitor_text import note_call
from sadik.errors import Misrouted, SadikError
from sadik.features.collections.remote_copies import Unread
from sadik.features.transactions.interface import COORDINATOR
from sadik.node.data.records import Record

log = logging.getLogger(LOGGER)

_NOT_ALLOWED: Final = Failure("ERR This Redis command is not allowed from script")
_READ_ONLY: Final = Failure("ERR Write commands are not allowed from read-only scripts.")
_TOO_LONG: Final = "ERR the script has run for longer"
_TOO_LARGE: Final = "ERR the script has used more memory"
_REFUSALS: Final = {
    "ERR unknown ": Failure("ERR Unknown Redis command called from script"),
    "ERR wrong number of arg": Failure("ERR Wrong number of args calling Redis command from script"),
}
"""The errors that Redis words differently in scripts, by the beginning of the usual error."""
_LISTING_COMMANDS: Final = frozenset({"dbsize", "keys", "randomkey", "scan"})
"""Commands that query all nodes. Such a command aborts the run, and the rerun gets its reply."""
_DELETES: Final = frozenset({"del", "unlink"})
"""Commands that may change keys of any partition, because scripts clear namespaces with them."""
_SESSION_COMMANDS: Final = frozenset({"reset", "sadik.quorum", "sadik.use", "select"})
_LINES_MAX: Final = 16
"""The most log lines that are buffered until the end of a run."""
_ASKS_BEFORE_GUESSING: Final = 2
"""After this many round trips to replicas, a script's runs guess missing values (``ScriptRun._guess``)."""


class CommitScope:
    """Restricts a script or an EXEC to keys that can change in one commit (``commit_group``).

    In a strongly consistent bucket this applies to reads too, because only the records of one partition are
    sure to stay as the script has seen them.

    Args:
        home: A key of the permitted group. With None, the first key that is claimed determines the group.
    """

    def __init__(self, call: Call, home: bytes | None) -> None:
        self._call = call
        self._bucket, self.is_free = self._call.transaction.bucket, self._call.transaction.is_one_commit_group
        self._groups: dict[bytes, Hashable] = {}
        self._home = None if home is None or self.is_free else self._group(home)
        self._first = home
        self._is_undecided = self._bucket.is_undecided
        self._outer: Callable[[bytes], None] | None = None

    def begin(self) -> None:
        """Start checking every key that the transaction opens, if reads are restricted too."""
        self._outer = self._call.transaction.on_key
        if not self.is_free and self._call.replication.is_linearizable and self._outer is None:
            self._call.transaction.on_key = self.claim

    def end(self) -> None:
        self._call.transaction.on_key = self._outer

    def claim(self, key: bytes) -> None:
        """Check that a key may be used. Without a home, the first key decides where the command runs.

        Raises:
            CommandError: The key cannot change in one commit with the other keys.
            NeedsNode: Another node coordinates the key.
            NeedsAnswer: The bucket must first switch to a single coordinator.
        """
        call = self._call
        if self._first is None:
            self._first, self._home = key, None if self.is_free else self._group(key)
            try:
                node = self._call.replication.route(
                    self._bucket, key, COORDINATOR, call.options, call.pipeline.is_sent
                )
            except SadikError:
                raise NeedsNode(key, COORDINATOR) from None
            if node is not None:
                raise NeedsNode(key, COORDINATOR)
        if self._is_undecided and call.server.node.one_coordinator.is_needed(
            self._bucket, (self._first, key)
        ):
            raise NeedsAnswer(None, partial(switch, call.server, call.pipeline))
        if not self.is_home(key):
            raise cross_slot_error(call, "the keys of a script")

    def takes(self, keys: list[bytes]) -> bool:
        """A fast check: True if ``keys`` may be written without calling ``claim``."""
        if self._first is None:
            return False
        return (self.is_free and not self._is_undecided) or (len(keys) == 1 and keys[0] == self._first)

    def is_home(self, key: bytes) -> bool:
        return self.is_free or (self._first is not None and self._group(key) == self._home)

    def _group(self, key: bytes) -> Hashable:
        if key not in self._groups:
            self._groups[key] = self._call.replication.commit_group(self._bucket, key)
        return self._groups[key]


class ScriptRun:
    """Runs a script once.

    Args:
        read_only: The script may not write.
    """

    def __init__(self, call: Call, scripts: ScriptStore, keys: list[bytes], read_only: bool) -> None:
        self._call = call
        self._keys = keys
        self._read_only = read_only
        self._scripts = scripts
        self._admission = self._call.server.executor.admission
        # The script's commands must change nothing in the client's session.
        self._session = self._scripts.session
        self._session.user, self._session.bucket = self._call.session.user, self._call.session.bucket
        self._commit_scope = CommitScope(call, keys[0] if keys else None)
        self._later: list[list[bytes]] = []
        self._fetched_listings: set[Hashable] = set()
        self._kept_bytes = 0
        # Keys that KEYS, SCAN or RANDOMKEY has returned. They exist, so a delete need not read them.
        self._listed: set[bytes] = set()
        self._deferred_deletes: dict[Record, None] = {}
        self._last_replies: dict[tuple[str, int], Reply] = {}
        self._lines: list[tuple[int, bytes]] = []
        transaction = self._call.transaction
        self._used_first, self._log_first = len(transaction.used), len(transaction.log)
        self._size_max = transaction.size + transaction.read_bytes_max

    def reply(self, name: bytes, arguments: list[bytes]) -> Reply:
        """The script's reply. Raises ``CommandError`` if the script has failed."""
        call, job, transaction = self._call, self._call.job, self._call.transaction
        interpreter = self._scripts.interpreter
        for key in () if self._commit_scope.is_free else self._keys:
            self._commit_scope.claim(key)
        savepoint = len(transaction.log)
        job.begun_ms = job.begun_ms or call.now_ms
        transaction.on_progress = self._check_progress
        self._commit_scope.begin()
        try:
            reply, failed = interpreter.run(name, self._keys, arguments, self, call.session.protocol)
        finally:
            self._commit_scope.end()
            transaction.on_progress = None
            if self._lines:
                self._write_lines()
        if failed:
            assert isinstance(reply, Failure)
            if reply.value.startswith((_TOO_LONG, _TOO_LARGE)):
                is_late = reply.value.startswith(_TOO_LONG)
                call.server.node.limit_hits.note("script_time" if is_late else "script_memory")
            raise CommandError(reply.value)
        if self._deferred_deletes:
            transaction.undo(savepoint, self._deferred_deletes)
            self._later.insert(0, [b"DEL"] + [record.key for record in self._deferred_deletes])
        if self._later:
            job.later = (job.later or []) + self._later
        return reply

    def _check_progress(self) -> None:
        if (failure := self._call.server.scripts.interpreter.timeout_error()) is not None:
            self._call.server.node.limit_hits.note("script_time")
            raise Unread(CommandError(failure))
        self._check_size()

    def _check_size(self) -> None:
        transaction = self._call.transaction
        if transaction.size > self._size_max:
            self._size_max = check_footprint(
                transaction,
                self._used_first,
                self._log_first,
                transaction.read_bytes_max,
                self._call.replication.is_linearizable,
                self._scripts.kept_bytes_max(),
            )

    def _check_kept(self, kept: Reply) -> None:
        """Count a message or a listing, which stays in memory until the script has ended."""
        self._kept_bytes += size_of(kept)
        check_script_memory(self._scripts.kept_bytes_max(), self._kept_bytes)

    # For Lua (``interpreter.Host``).

    def call(self, protocol: int, words: list[bytes]) -> Reply:
        call, session = self._call, self._session
        session.protocol = protocol
        nested = self._admission.admit(session, self._admission.find(words), words, False, False)
        command = nested.command
        if command is None:
            assert isinstance(nested.reply, Failure), "commands called from a script are never queued"
            text = nested.reply.value
            for start, other in _REFUSALS.items():
                if text.startswith(start):
                    return other
            return nested.reply
        if command.writes and self._read_only:
            return _READ_ONLY
        if not command.is_for_scripts:
            return _NOT_ALLOWED
        if call.job.calls is not None and "admin" not in command.flags:
            note_call(call.job.calls, words)
        if not command.uses_data:
            return self._call_keyless(nested)
        transaction = call.transaction
        if nested.writes and not self._commit_scope.takes(nested.keys):
            if command.name in _DELETES and not all(map(self._commit_scope.is_home, nested.keys)):
                return self._delete(nested.keys)
            try:
                for key in nested.keys if command.moves else nested.written:
                    self._commit_scope.claim(key)
            except CommandError as failure:
                return refusal(failure)
        blanks = transaction.missing_locally
        reply = run_command(call.server, call.pipeline, session, transaction, call.job, nested)
        self._check_size()
        if transaction.copies.read_rounds >= _ASKS_BEFORE_GUESSING and not nested.writes:
            return self._guess((command.name, protocol), reply, transaction.missing_locally > blanks)
        return reply

    def may(self, words: Sequence[bytes]) -> bool | None:
        return self._call.server.executor.is_allowed(self._session, words)

    def seed(self) -> int:
        return self._call.random() >> 16

    def log(self, level: int, text: bytes) -> None:
        self._lines.append((level, text))
        if len(self._lines) >= _LINES_MAX:
            self._write_lines()

    def _write_lines(self) -> None:
        """Log the buffered lines. A run on data that is not yet validated drops them and forces a rerun."""
        transaction, lines, self._lines = self._call.transaction, self._lines, []
        if transaction.unconfirmed_records or transaction.unconfirmed_collections:
            transaction.is_guessed = True
            return
        for level, text in lines:
            log.log(level, "script: %s", text.decode("utf-8", "replace"))

    def keep_alive(self) -> None:
        self._call.server.node.peers.keep_alive()

    # Commands.

    def _call_keyless(self, nested: Job) -> Reply:
        call, name = self._call, nested.command.name
        if name in _LISTING_COMMANDS:
            run = partial(call.server.executor.execute, self._session, [nested.arguments], is_part=True)
            request_key = self._session.protocol, *nested.arguments
            (reply,) = call.fetched(request_key, run)
            if request_key not in self._fetched_listings:
                self._fetched_listings.add(request_key)
                self._check_kept([nested.arguments, reply])
            listed = unwrapped(reply)
            if isinstance(listed, list | bytes):
                # The reply of SCAN begins with its cursor.
                self._listed.update(
                    [listed] if isinstance(listed, bytes) else listed[1] if name == "scan" else listed
                )
            return reply
        if name in PUBLISHES:
            try:
                check_message(call.server, nested.arguments)
            except CommandError as error:
                return refusal(error)
            self._check_kept(nested.arguments)
            self._later.append(nested.arguments)
            channel, bucket = nested.arguments[1], self._session.bucket
            return call.server.pubsub.count_receivers(channel, bucket, is_sharded=name == "spublish")
        if name == "time":
            seconds, rest_ms = divmod(call.job.begun_ms, 1000)
            return [b"%d" % seconds, b"%d" % (rest_ms * 1000)]
        if nested.command.handler is None or name in _SESSION_COMMANDS:
            return _NOT_ALLOWED
        return call.server.executor.run_keyless(self._session, nested)

    def _delete(self, keys: Sequence[bytes]) -> Reply:
        """Run a DEL with keys outside the script's commit. Those keys are deleted after the commit."""
        transaction, count = self._call.transaction, 0
        savepoint, on_key = len(transaction.log), transaction.on_key
        try:
            for key in keys:
                is_listed = key in self._listed and not self._commit_scope.is_home(key)
                transaction.is_blind, transaction.on_key = is_listed, None if is_listed else on_key
                record = transaction.key(key)
                if not record.changed if is_listed else record.exists:
                    count += 1
                    record.delete()
                    if not self._commit_scope.is_home(key):
                        self._deferred_deletes[record] = None
        except Misrouted:
            raise
        except SadikError as failure:
            transaction.undo(savepoint)
            self._deferred_deletes = {record: None for record in self._deferred_deletes if record.changed}
            return refusal(failure)
        finally:
            transaction.on_key = on_key
        if (events := self._call.job.events) is not None:
            events.of_run += [
                (record.key, "del")
                for record in transaction.log[savepoint:]
                if record not in self._deferred_deletes
            ]
        return count

    def _guess(self, command: tuple[str, int], reply: Reply, is_blank: bool) -> Reply:
        """Guess the reply of a read that found nothing locally: reuse the last reply of the same command.

        Many scripts fail on a missing value, so each rerun would discover only one more key to fetch from the
        replicas. The next value in a loop tends to resemble the last one, so a guess lets the loop continue
        and reveal all its keys. A run that has guessed is never committed.
        """
        if not is_blank:
            self._last_replies[command] = reply
        elif command in self._last_replies:
            self._call.transaction.is_guessed = True
            return self._last_replies[command]
        return reply
