"""A ranking that is built under a temporary key, and then atomically replaces the old one."""

from __future__ import annotations

import random
from collections import Counter
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_RANKING: Final = "{ranking}:now"
_LARGE: Final = 1100
"""A large ranking exceeds one part of a long command, and must still appear at once."""


class Rankings(Workload):
    """Readers see one whole edition of the ranking, and never one that has been replaced."""

    name = "rankings"
    needs_tags = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._swaps: dict[str, tuple[Call, int]] = {}
        """For each edition, the command that has published it, and its size."""
        self._reads: list[Call] = []
        self._large_left = 0 if self.properties.bytes_max else rng.choice((0, 0, 1))

    def threads(self) -> list[Thread]:
        return [self.repeat(self._publish, 0.7), self.repeat(self._read, 0.4)]

    async def _publish(self, client: Client) -> None:
        edition, size = self.unique("e"), self.rng.randint(2, 9)
        if self._large_left and self.rng.random() < 0.3:
            self._large_left, size = self._large_left - 1, _LARGE
        draft = f"{{ranking}}:{edition}"
        members = [word for rank in range(size) for word in (rank, f"{edition}:{rank}")]
        if not (await client("ZADD", draft, *members)).done:
            return
        words = self.rng.choice(
            [
                ("RENAME", draft, _RANKING),
                ("RENAME", draft, _RANKING),
                ("ZUNIONSTORE", _RANKING, 1, draft),
                ("COPY", draft, _RANKING, "REPLACE"),
            ]
        )
        swap, _ = await self.race(client(*words), self._read(self.auditor))
        if words[0] == "COPY" and swap.reply == 0:
            self.report(self.unless_sloppy(Law.KEPT, swap), f"{swap} did not find the draft of the ranking")
            swap.outcome = "refused"
        self._swaps[edition] = swap, size

    async def _read(self, client: Client) -> None:
        self._reads.append(await client("ZRANGE", _RANKING, 0, -1))

    async def finish(self) -> None:
        self._reads.append(await self.audit("ZRANGE", _RANKING, 0, -1))

    def check(self) -> None:
        for read in [read for read in self._reads if read.done]:
            self.trial.verdict.counts["checked reads"] += 1
            if breach := self._breach(read):
                begun = [
                    swap
                    for swap, _ in self._swaps.values()
                    if swap.start_ms < read.end_ms and not swap.refused
                ]
                unknown = [swap for swap in begun if swap.unknown]
                done = [swap for swap in begun if swap.done]
                law = self.unless_sloppy(breach[0], read, *done[-2:], *unknown)
                self.report(law, f"{breach[1]} for {read}")

    def _breach(self, read: Call) -> tuple[Law, str] | None:
        editions = sorted({member.partition(":")[0] for member in read.reply})
        before = [swap for swap, _ in self._swaps.values() if swap.done and swap.end_ms < read.start_ms]
        if not editions:
            return (Law.KEPT, f"the ranking of {before[-1]} is missing") if before else None
        known = [edition for edition in editions if not self._swaps[edition][0].unknown]
        if len(editions) > 1 and len(known) < 2:
            # A swap with an unknown outcome may merge with another one, which must still be whole.
            sizes = Counter(member.partition(":")[0] for member in read.reply)
            is_whole = all(sizes[edition] == self._swaps[edition][1] for edition in known)
            return (
                Law.ORDER if is_whole else Law.KEPT,
                f"the ranking mixes members of several editions: {dict(sizes)}",
            )
        swap, size = self._swaps[editions[0]]
        if swap.refused:
            return Law.HONEST, f"{swap} was refused, but took effect"
        if len(editions) > 1 or (before and swap.until_ms < before[-1].start_ms):
            return Law.GONE, f"the editions {editions} still exist after {before[-1] if before else swap}"
        return (
            (Law.KEPT, f"the ranking has {len(read.reply)} of the {size} members written by {swap}")
            if len(read.reply) < size
            else None
        )
