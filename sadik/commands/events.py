"""Collects the keyspace events of commands, and announces them after the commit.

Handlers know nothing of events. A table derives them from each command's words, reply and changes
(``event_rules.py``). Each run of a command begins its events anew, so only those of the last run count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from sadik.commands.command import AwaitedHandler, Partial
from sadik.commands.event_rules import COMPOSED, RULES, CommandEffect, KeyEvent
from sadik.commands.values import Failure, Reply
from sadik.features.transactions.calls import CallOrigin

if TYPE_CHECKING:
    from sadik.commands.call import Call
    from sadik.commands.job import Job, Pipeline
    from sadik.features.events.events import KeyEvents
    from sadik.features.events.notices import ChangeNotices
    from sadik.features.transactions.transaction import Transaction
    from sadik.node.data.items import Item
    from sadik.node.data.records import Record

_PART_COMMANDS: Final = ("sadik.dump", "sadik.fill")
"""Parts of other commands. They cause no events even if their sender has events off, and names no origin."""


class JobEvents:
    """The events of a client's command, with those of the commands inside of it.

    Attributes:
        of_run: The events of the latest run.
    """

    def __init__(self, events: KeyEvents, job: Job) -> None:
        self.of_run: list[KeyEvent] = []
        self._events = events
        # A long command changes its words from part to part.
        self._words = job.arguments
        self._events_of_parts: list[KeyEvent] = []

    def before(self, call: Call, own: Job) -> CommandEffect:
        """Note the facts that a command may change, and that its events depend on."""
        effect = CommandEffect(call, own, own.arguments if call.is_nested else self._words)
        if own.writes and (rule := RULES.get(own.command.name)) is not None:
            call.transaction.is_blind = own.is_blind
            if "n" in self._events.classes or rule.asks_existence:
                effect.absent = {key for key in [*own.keys, *own.written] if not effect.exists(key)}
            if rule.state is not None:
                effect.state = rule.state(effect)
        return effect

    def after(self, effect: CommandEffect, reply: Reply) -> None:
        """Add the events of a command that has run."""
        own, origin = effect.job, effect.call.pipeline.session.origin
        if origin is None and own.command.name in _PART_COMMANDS:
            return
        if own.writes and (rule := RULES.get(own.command.name)) is not None:
            effect.finish(reply, rule)
            is_idle = isinstance(reply, Partial) and not effect.records
            found = [] if is_idle or (origin is not None and origin.event == "") else [*rule.events(effect)]
            self.of_run += _with_new(effect, found) if "n" in self._events.classes else found
        elif own.command.reads and not own.command.is_script and "m" in self._events.classes:
            transaction = effect.call.transaction
            missed = [key for key in own.keys if not transaction.is_found(transaction.key(key))]
            self.of_run += [(key, "keymiss") for key in missed]

    def undo(self, count: int) -> None:
        """Keep only the first events of the run."""
        del self.of_run[count:]

    def announce(self, bucket: bytes, job: Job, is_committed: bool) -> None:
        """End a run. The parts of a long command give each event once, at the end."""
        is_undone = job.is_interrupted or (isinstance(job.result, Failure) and job.log_stop == job.log_first)
        if is_committed and not is_undone:
            self._events_of_parts += [one for one in self.of_run if one not in self._events_of_parts]
        if is_committed and (job.is_interrupted or isinstance(job.result, Partial)):
            return
        found, self._events_of_parts = self._events_of_parts, []
        for key, event in found:
            self._events.announce(bucket, key, event)


def _with_new(effect: CommandEffect, events: list[KeyEvent]) -> list[KeyEvent]:
    """Put ``new`` before the events of a command, for each key that it has made."""
    return [(key, "new") for key in effect.changed if key in effect.absent and effect.exists(key)] + events


async def run_composed(call: Call, handler: AwaitedHandler) -> Reply:
    """Run a command that consists of other commands, whose own events would have other names."""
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
        for one in COMPOSED[name](call):
            call.server.node.events.announce(*one)
    return reply


def name_authors(
    notices: ChangeNotices, transaction: Transaction, ran: Iterable[tuple[Pipeline, Job]]
) -> None:
    """Report the records that a single NOLOOP client has written in a commit to that client's node."""
    authors: dict[Record, int] = {}
    for pipeline, job in ran:
        client = 0 if pipeline.session.origin is None else pipeline.session.origin.client
        for record in transaction.log[job.log_first : job.log_stop]:
            authors[record] = client if authors.get(record, client) == client else 0
    written: dict[int, list[Item]] = {}
    for record, client in authors.items():
        if client:
            written.setdefault(client, []).append((record.digest, record.name, record.stored))
    for client, items in written.items():
        notices.report(transaction.bucket.name, items, client)
