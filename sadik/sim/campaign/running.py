"""Runs one trial: workloads run while the nemesis injects faults, and then their data is checked."""

from __future__ import annotations

import asyncio
import random
from itertools import permutations

from sadik.sim.campaign.machines import Machines
from sadik.sim.campaign.nemesis import Nemesis
from sadik.sim.campaign.plan import PLACEMENTS, BucketPlan
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads import WORKLOADS


async def run_trial(trial: Trial, machines: Machines) -> None:
    """Run a trial on a formed cluster whose nodes are starting, and complete its verdict."""
    plan = trial.plan
    trial.ports = {name: machines.ports(name) for name in machines.names[: plan.nodes]}
    trial.sites = {
        name: f"z{number % plan.sites}" for number, name in enumerate(machines.names) if plan.sites
    }
    nemesis = Nemesis(trial, machines)
    supervisor = asyncio.ensure_future(nemesis.supervise())
    workloads = [
        WORKLOADS[name](trial, bucket.name, random.Random(f"{plan.seed}/{name}"))
        for bucket in plan.buckets
        for name in bucket.workloads
    ]
    try:
        if obstacle := await _set_up(trial, machines, nemesis):
            trial.report(Law.NO_BUG, f"the cluster did not start: {obstacle}")
            return
        for workload in workloads:
            await workload.prepare()
        working = asyncio.gather(*(thread for workload in workloads for thread in workload.threads()))
        await nemesis.run(plan.episodes)
        await trial.wait(1)
        trial.is_over = True
        await working
        if await nemesis.recover(repairs=True):
            await asyncio.gather(*(workload.finish() for workload in workloads))
            await asyncio.sleep(plan.aftermath_s)
            await asyncio.gather(*(workload.read_again() for workload in workloads))
        for workload in workloads:
            workload.check()
            trial.verdict.counts[f"workloads {workload.name}"] += 1
    finally:
        supervisor.cancel()
        for workload in workloads:
            workload.close()


async def _set_up(trial: Trial, machines: Machines, nemesis: Nemesis) -> str:
    """Make the buckets, and then set the links and the clocks. Returns the obstacle that remains."""
    operator, plan = nemesis.operator, trial.plan

    async def is_refused(bucket: BucketPlan) -> str:
        properties = PLACEMENTS[bucket.placements[0]] | bucket.properties
        return (
            ""
            if await operator.set_properties(bucket.name, properties)
            else f"the properties of bucket {bucket} were rejected"
        )

    obstacle = await operator.wait_recovered()
    for bucket in plan.buckets:
        obstacle = obstacle or await operator.wait_for(lambda bucket=bucket: is_refused(bucket))  # type: ignore[misc]
    rng = random.Random(f"{plan.seed}/clocks")
    for name in machines.names:
        machines.set_clock(name, rng.choice((-1, 0, 1)) * (plan.skew_ms // 2))
    for path in permutations(machines.names, 2):
        machines.delay(*path, plan.delay_ms(*path))
    return obstacle
