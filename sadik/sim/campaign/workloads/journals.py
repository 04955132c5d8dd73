"""Values that grow by read-modify-write, soon after a SET or DEL has reset them."""

from __future__ import annotations

import random
from itertools import pairwise
from typing import Final, NamedTuple

from sadik.sim.campaign.calls import Call, Words
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_APPEND: Final = "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or '') .. ARGV[1])"
_APPEND_TO_FIELD: Final = (
    "return redis.call('hset', KEYS[1], 'text', (redis.call('hget', KEYS[1], 'text') or '') .. ARGV[1])"
)
_ROUNDS: Final = 3
_BATCH: Final = 6
"""A pipeline has this many keys, so that most nodes coordinate some of its updates."""


class _Journal(NamedTuple):
    key: str
    is_field: bool
    resets: list[Call]
    appends: dict[str, Call]

    def append(self, text: str, *, by_script: bool) -> Words:
        if self.is_field or by_script:
            return "EVAL", _APPEND_TO_FIELD if self.is_field else _APPEND, 1, self.key, text
        return "APPEND", self.key, text


class Journals(Workload):
    """Each acknowledged entry stays, once and in order, whatever becomes of the updates that failed."""

    name = "journals"
    weight = 2

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._journals: list[_Journal] = []
        self._batch: list[_Journal] = []

    def threads(self) -> list[Thread]:
        return [self.repeat(self._step, 0.8, self.client(is_impatient=True))]

    async def _step(self, client: Client) -> None:
        """Append to the journals, then reset them. Appending comes first, so a new fault hits updates."""
        failed: list[_Journal] = []
        for _ in range(self.rng.randint(1, _ROUNDS)):
            failed = failed or await self._append(client, self._batch, 2)
        # The application carries on with the keys whose updates have failed.
        for _ in range(_ROUNDS):
            failed = failed and await self._append(client, failed, 1)
        await self._reset(client)

    async def _reset(self, client: Client) -> None:
        rng, is_field = self.rng, self.rng.random() < 0.15
        batch = [_Journal(self.unique("journal:"), is_field, [], {}) for _ in range(_BATCH)]
        resets: list[tuple[_Journal, Words]] = [
            (journal, ("HSET", journal.key, "text", "") if is_field else ("SET", journal.key, ""))
            for journal in batch
        ]
        resets += [(journal, ("DEL", journal.key)) for journal in batch if rng.random() < 0.2]
        for (journal, _), call in zip(
            resets, await client.pipeline([reset[1] for reset in resets]), strict=True
        ):
            journal.resets.append(call)
        self._batch = [journal for journal in batch if not any(call.may_run_late for call in journal.resets)]
        self._journals += self._batch
        await self.wait_for_clocks()

    async def _append(self, client: Client, batch: list[_Journal], count: int) -> list[_Journal]:
        """Append entries to each journal. Returns those whose last entry was not acknowledged."""
        entries = [(journal, self.unique("e")) for journal in batch * count]
        # With one kind of command, more updates of a pipeline are in flight at once.
        by_script = self.rng.random() < 0.3
        calls = await client.pipeline(
            [journal.append(f"{entry} ", by_script=by_script) for journal, entry in entries]
        )
        for (journal, entry), call in zip(entries, calls, strict=True):
            journal.appends[entry] = call
        return [journal for journal, call in zip(batch, calls[-len(batch) :], strict=True) if not call.done]

    async def finish(self) -> None:
        commands = [
            ("HGET", journal.key, "text") if journal.is_field else ("GET", journal.key)
            for journal in self._journals
        ]
        for journal, read in zip(self._journals, await self.audit_all(commands), strict=True):
            if read.done:
                self._check(journal, read)

    def _check(self, journal: _Journal, read: Call) -> None:
        self.trial.verdict.counts["checked reads"] += 1
        entries, appends = (read.reply or "").split(), journal.appends
        for entry, call in appends.items():
            if entries.count(entry) > (not call.refused):
                self.report(
                    Law.HONEST, f"{read} contains {entry} more often than {call} can have appended it"
                )
            elif call.done and entry not in entries:
                # An update that misses a blind write is ordered before it.
                law = self.unless_split(self.unless_sloppy(Law.KEPT, *journal.resets), *appends.values())
                failed = [name for name in entries if appends[name].unknown]
                self.report(law, f"{entry} of {call} is missing from {read}; the failed updates are {failed}")
        for first, second in pairwise(appends[entry] for entry in entries):
            if second.until_ms < first.start_ms:
                self.report(Law.ORDER, f"{second} ran after its successor {first}", must_hold=True)
