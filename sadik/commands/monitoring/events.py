"""Collects the keyspace notifications of commands, and publishes them after the commit.

Handlers know nothing about events. ``run_command`` derives them from each command's arguments, reply and
changes, using the table in ``event_rules.py``. A rerun discards the events of the previous run, so only those
of the last run are published.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from sadik.commands.core.command import AwaitedHandler, Partial
from sadik.commands.core.values import Failure, Reply
from sadik.commands.monitoring.event_rules import COMPOSED, RULES, CommandEffect, KeyEvent
from sadik.features.transactions.calls import CallOrigin

if TYPE_CHECKING:
    from sadik.commands.core.call import Call
    from sadik.commands.core.job import Job, Pipeline
    from sadik.features.events.invalidations import ChangeNotices
    from sadik.features.events.notifications import KeyEvents
    from sadik.features.transactions.transaction import Transaction
    from sadik.node.data.items import Item
    from sadik.node.data.records import Record

_PART_COMMANDS: Final = ("sadik.dump", "sadik.fill")
"""Internal subcommands of key transfers, which emit no events without a ``Session.origin``.

A sender that has keyspace notifications off sends no origin.
"""


class JobEvents:
    """The keyspace events of a client's command, including those of the commands nested in it.

    Attributes:
        of_run: The events of the latest run.
    """

    def __init__(self, events: KeyEvents, job: Job) -> None:
        self.of_run: list[KeyEvent] = []
        self._events = events
        # A long command replaces its arguments from part to part, so keep the original ones.
        self._words = job.arguments
        self._events_of_parts: list[KeyEvent] = []

    def before(self, call: Call, subject: Job) -> CommandEffect:
        """Before a command runs, capture the state that it may change and that its events depend on."""
        effect = CommandEffect(call, subject, subject.arguments if call.is_nested else self._words)
        if subject.writes and (rule := RULES.get(subject.command.name)) is not None:
            call.transaction.is_blind = subject.is_blind
            if "n" in self._events.classes or rule.asks_existence:
                effect.absent = {key for key in [*subject.keys, *subject.written] if not effect.exists(key)}
            if rule.state is not None:
                effect.state = rule.state(effect)
        return effect

    def after(self, effect: CommandEffect, reply: Reply) -> None:
        """Add the events of a command that has run."""
        subject, origin = effect.job, effect.call.pipeline.session.origin
        if origin is None and subject.command.name in _PART_COMMANDS:
            return
        if subject.writes and (rule := RULES.get(subject.command.name)) is not None:
            effect.finish(reply, rule)
            is_idle = isinstance(reply, Partial) and not effect.records
            key_events = (
                [] if is_idle or (origin is not None and origin.event == "") else [*rule.events(effect)]
            )
            self.of_run += _with_new(effect, key_events) if "n" in self._events.classes else key_events
        elif subject.command.reads and not subject.command.is_script and "m" in self._events.classes:
            transaction = effect.call.transaction
            missed = [key for key in subject.keys if not transaction.is_found(transaction.key(key))]
            self.of_run += [(key, "keymiss") for key in missed]

    def undo(self, count: int) -> None:
        """Roll back the current run's events to the first ``count``."""
        del self.of_run[count:]

    def announce(self, bucket: bytes, job: Job, is_committed: bool) -> None:
        """Publish the events of a finished run. A long command publishes each once, after its last part."""
        is_undone = job.is_interrupted or (isinstance(job.result, Failure) and job.log_stop == job.log_first)
        if is_committed and not is_undone:
            self._events_of_parts += [
                key_event for key_event in self.of_run if key_event not in self._events_of_parts
            ]
        if is_committed and (job.is_interrupted or isinstance(job.result, Partial)):
            return
        key_events, self._events_of_parts = self._events_of_parts, []
        for key, event in key_events:
            self._events.announce(bucket, key, event)


def _with_new(effect: CommandEffect, events: list[KeyEvent]) -> list[KeyEvent]:
    """Prepend the event ``new`` for each key that the command has created."""
    return [(key, "new") for key in effect.changed if key in effect.absent and effect.exists(key)] + events


async def run_composed(call: Call, handler: AwaitedHandler) -> Reply:
    """Run a command that is built from subcommands, and publish its events in place of theirs."""
    session, name = call.session, call.job.command.name
    # The client's node announces a relayed command.
    if name not in COMPOSED or (session.from_node and session.origin and session.origin.event == ""):
        return await handler(call)
    origin = session.origin
    session.origin = replace(origin or CallOrigin(), event="")
    try:
        reply = await handler(call)
    finally:
        session.origin = origin
    if reply != 0 and not isinstance(reply, Failure):
        for notification in COMPOSED[name](call):
            call.server.node.events.announce(*notification)
    return reply


def report_noloop_writes(
    notices: ChangeNotices, transaction: Transaction, ran: Iterable[tuple[Pipeline, Job]]
) -> None:
    """Attribute committed records to the NOLOOP client that alone wrote them, and notify its node."""
    authors: dict[Record, int] = {}
    for pipeline, job in ran:
        client = 0 if pipeline.session.origin is None else pipeline.session.origin.client
        for record in transaction.log[job.log_first : job.log_stop]:
            authors[record] = client if authors.get(record, client) == client else 0
    written: dict[int, list[Item]] = {}
    for record, client in authors.items():
        if client:
            written.setdefault(client, []).append((record.digest, record.name, record.encoded))
    for client, items in written.items():
        notices.report(transaction.bucket.name, items, client)
