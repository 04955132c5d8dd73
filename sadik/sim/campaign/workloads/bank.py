"""Transfers between accounts, by WATCH and by a script.

An account holds its balance and the name of its last transfer. Each transfer records in a journal the
previous transfer of both its accounts. So the journal reveals a lost update: two transfers with the same
predecessor.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_OPENING: Final = 100
_CROWD: Final = 40
_TRANSFER: Final = """
local from, after = string.match(redis.call('get', KEYS[1]), '(%S+) (%S+)')
local to, before = string.match(redis.call('get', KEYS[2]), '(%S+) (%S+)')
redis.call('mset', KEYS[1], (from - 1) .. ' ' .. ARGV[1], KEYS[2], (to + 1) .. ' ' .. ARGV[1])
return redis.call('hset', KEYS[3], ARGV[1], table.concat({KEYS[1], after, KEYS[2], before}, ' '))
"""


class Bank(Workload):
    """No money is made or lost, and each acknowledged transfer is in the journal."""

    name = "bank"
    needs_tags = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        tag = self.name.replace(" ", "-")
        self._accounts = [f"{{{tag}}}:{name}" for name in "abc"]
        self._journal = self.ledger(f"{{{tag}}}:journal")
        self._transfers: dict[str, Call] = {}
        self._is_open = False

    async def prepare(self) -> None:
        words = [word for account in self._accounts for word in (account, f"{_OPENING} opening")]
        self._is_open = (await self.auditor("MSET", *words)).done

    def threads(self) -> list[Thread]:
        steps = (self._by_script, self._by_watch, self._by_watch) if self._is_open else ()
        return [self.repeat(step, 0.4) for step in steps]

    async def _by_script(self, client: Client) -> None:
        name = self.unique("transfer")
        call = await client(
            "EVAL", _TRANSFER, 3, *self.rng.sample(self._accounts, 2), self._journal.key, name
        )
        self._note(call, name)

    def _note(self, transfer: Call, name: str) -> None:
        self._transfers[name] = transfer
        self._journal.added(transfer, name)

    async def _by_watch(self, client: Client) -> None:
        name, (payer, payee) = self.unique("transfer"), self.rng.sample(self._accounts, 2)
        watches = self.rng.choice(([[payer, payee]], [[payer], [payee]]))
        # Client libraries ignore the reply to WATCH, because Redis does not refuse it.
        *_, read = await client.pipeline([*(("WATCH", *keys) for keys in watches), ("MGET", payer, payee)])
        if not (read.done and self._has_accounts(read)):
            await client("UNWATCH", node=read.node)
            return
        (paying, after), (paid, before) = (value.split() for value in read.reply)
        commands = [
            ("SET", payer, f"{int(paying) - 1} {name}"),
            ("SET", payee, f"{int(paid) + 1} {name}"),
            ("HSET", self._journal.key, name, f"{payer} {after} {payee} {before}"),
        ]
        call = await client.multi(commands, read.node, is_watching=True)
        if call.done and call.reply is None:
            call.outcome = "refused"
        self._note(call, name)

    def _has_accounts(self, read: Call) -> bool:
        if None in read.reply:
            self.report(self.unless_sloppy(Law.KEPT, read), f"an account is missing from {read}")
        return None not in read.reply

    async def finish(self) -> None:
        journal, accounts = (
            await self.audit("HGETALL", self._journal.key),
            await self.audit("MGET", *self._accounts),
        )
        if not (self._is_open and journal.done and accounts.done and self._has_accounts(accounts)):
            return
        self._journal.read(journal, journal.reply)
        balances = dict.fromkeys(self._accounts, _OPENING)
        followers: defaultdict[tuple[str, str], list[Call]] = defaultdict(list)
        previous: dict[tuple[str, str], str] = {}
        for name, entry in journal.reply.items():
            payer, after, payee, before = entry.split()
            balances[payer] -= 1
            balances[payee] += 1
            for state in ((payer, after), (payee, before)):
                followers[state].append(self._transfers[name])
                previous[state[0], name] = state[1]
        for account, value in zip(self._accounts, accounts.reply, strict=True):
            name = value.split()[1]
            while (account, name) in previous:
                name = previous.pop((account, name))
        # The transfers that remain are no ancestors of the final balance.
        for account, name in previous:
            if (transfer := self._transfers[name]).done:
                law = self.unless_split(Law.KEPT, transfer, accounts)
                self.report(law, f"account {account} has lost the update {name} of {transfer}")
        forks = {state: calls for state, calls in followers.items() if len(calls) > 1}
        for state, calls in forks.items():
            self.report_disorder(f"several transfers started from the same state {state}", *calls)
        if not forks and list(balances.values()) != [int(value.split()[0]) for value in accounts.reply]:
            self.report(
                Law.KEPT, f"the journal adds up to the balances {balances}, which differ from {accounts}"
            )


class BankRun(Bank):
    """A crowd makes transfers at an overloaded node. Most time out and retry, so the node sheds load."""

    name = "bank run"
    weight = 0

    def threads(self) -> list[Thread]:
        return [self.repeat(self._rush, 0.5)] if self._is_open else []

    async def _rush(self, client: Client) -> None:
        if self.trial.overloaded:
            await asyncio.gather(*(self._customer() for _ in range(_CROWD)))
        await self._by_watch(client)

    async def _customer(self) -> None:
        client = self.client()
        client.timeout_s = self.rng.uniform(0.4, 0.9) if self.rng.random() < 0.75 else 0
        while node := self.trial.overloaded:
            client.preferred_node = node
            await self.rng.choice((self._by_script, self._by_watch, self._by_watch))(client)
            await asyncio.sleep(self.rng.uniform(0, 0.1))
        client.close()
