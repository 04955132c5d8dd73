"""Documents that editors change with contexts, as the clients of Dynamo do."""

from __future__ import annotations

import random

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.context_clients import HttpClient
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.workloads.workload import Thread, Workload


class Documents(Workload):
    """A write or a delete replaces exactly the siblings that its editor has read."""

    name = "documents"
    needs_siblings = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._documents = [self.ledger(f"document:{number}") for number in range(3)]

    def threads(self) -> list[Thread]:
        http = HttpClient(self.trial, self.bucket, self.rng)
        return [self.repeat(self._edit, 0.15), self.repeat(self._edit, 0.15, http), self._edit_in_python()]

    async def _edit_in_python(self) -> None:
        client = self.python_client()
        try:
            await self.repeat(self._edit, 0.15, client)
        finally:
            await client.library.close()

    async def _edit(self, client: Client) -> None:
        document = self.rng.choice(self._documents)
        read = await client("SADIK.GET", document.key)
        if not read.done:
            return
        seen = self._note(document, read)
        await self.trial.wait(self.rng.uniform(0, 0.5))
        if seen and self.rng.random() < 0.35:
            write = await client("SADIK.DEL", document.key, read.reply[0])
        else:
            write = await client("SADIK.PUT", document.key, read.reply[0], text := self.unique("text"))
            document.added(write, text)
        document.removed(write, *seen)

    def _note(self, document: Ledger, read: Call) -> list[str]:
        siblings = [text for text, *_ in read.reply[1]] if read.done else []
        document.read(read, siblings)
        return siblings

    async def finish(self) -> None:
        for document in self._documents:
            self._note(document, await self.audit("SADIK.GET", document.key))
