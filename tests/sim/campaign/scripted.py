"""Trials without a cluster, in which a test gives the replies."""

from __future__ import annotations

import asyncio
import random

from sadik.client.connection import Lost
from sadik.settings import Address
from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.trial import Ports, Trial
from sadik.sim.campaign.workloads import WORKLOADS

REFUSED, UNKNOWN = Lost("is not sent", sent=False), Lost("has no reply", sent=True)


def trial_of(*workloads, nodes=3, acts=(), properties=None, **options):
    """Make a trial with the bucket ``b``, on the clock of the running loop."""
    bucket = BucketPlan("b", workloads, properties=properties or {})
    plan = TrialPlan(1, nodes, (bucket,), (Episode(tuple(map(Act, acts))),), **options)
    trial = Trial(plan, lambda: 1000 * asyncio.get_running_loop().time())
    trial.ports = {f"n{number + 1}": ports_of(f"n{number + 1}") for number in range(nodes)}
    return trial


def ports_of(name):
    return Ports(Address(name, 1), Address(name, 2))


def workload_of(*names, **options):
    workload = WORKLOADS[names[0]](trial_of(*names, **options), "b", random.Random(1))
    if python := getattr(workload, "_python", None):
        python._is_open = True
    return workload


def violated(trial):
    return {law for law, _ in trial.verdict.violations}


def steps_of(history):
    """Parse steps of the form ``VERB START[-END] [WORDS]`` into verbs, calls and words.

    A verb that ends in ``?`` has an unknown outcome, and one that ends in ``!`` was refused.
    """
    for verb, times, *words in map(str.split, history.split(",")):
        start, _, end = times.partition("-")
        outcome = {"?": "unknown", "!": "refused"}.get(verb[-1], "done")
        yield verb.rstrip("?!"), Call("n1", (verb,), int(start), int(end or int(start) + 5), outcome), words


def script_replies(monkeypatch, answer):
    """Let ``answer(node, *words)`` reply to each Redis command after 5 ms. Returns the list of all calls."""
    sent = []

    async def pipeline(self, commands, node="", *, connects=True):
        calls = [Call(node or "n1", words, self._trial.now_ms()) for words in commands]
        await asyncio.sleep(0.005)
        for call in calls:
            self._end(call, answer(call.node, *call.words))
        sent.extend(calls)
        return calls

    monkeypatch.setattr(Client, "pipeline", pipeline)
    return sent
