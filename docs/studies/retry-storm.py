"""Does a node recover from a short stop, if its clients send each slow request again?

One node serves 300 requests per second. It pauses from second 4 to second 6. A client that has no answer
after 1 s may send its request once more. Above half of the node's capacity, these repeats keep the node
overloaded after the stop has ended. This is a metastable failure.
"""

import asyncio
from collections import Counter

from sadik.sim.testbed import measure, steady
from sadik.sim.work import Costs
from sadik.study import Plot, Table, random_of, share_of

PLOTS = [Plot("Requests that get an answer in time", "time_s", "answered", by=["load", "retries"])]
TIMES_S = range(0, 28, 4)


def run(options):
    points = [(load, retries, options.trials(300)) for load, retries in ((0.8, 1), (0.8, 0), (0.4, 1))]
    rows = [
        (load, retries, at, share_of([good[at] for good, _ in runs], [sent[at] for _, sent in runs]))
        for (load, retries, _), runs in zip(points, options.repeat(measured, points), strict=True)
        for at in TIMES_S
    ]
    return Table(["load", "retries", "time_s", "answered"], rows)


def measured(seed, point):
    load, retries, capacity = point
    rng, good, sent = random_of(seed), Counter(), Counter()

    async def story(bed):
        idle, began_s = [], bed.now_s

        async def attempt():
            client = idle.pop() if idle else bed.client()
            reply = await client.ask(b"key", b"GET", b"key")
            idle.append(client)
            return reply is None

        async def request(at):
            sent[at] += 1
            for _ in range(1 + retries):
                done, _ = await asyncio.wait([asyncio.ensure_future(attempt())], timeout=1)
                if done and done.pop().result():
                    good[at] += 1
                    return

        async def stop():
            await bed.sleep(4)
            bed.nodes[0].pause()
            await bed.sleep(2)
            bed.nodes[0].resume()

        bed.meanwhile(stop())
        while (time_s := bed.now_s - began_s) < TIMES_S.stop:
            bed.meanwhile(request(int(time_s) // TIMES_S.step * TIMES_S.step))
            await bed.sleep(rng.exponential(1 / (load * capacity)))
        await bed.sleep(2)
        return good, sent

    return measure(
        story, steady(nodes=1, sync="interval"), costs=Costs(operation_us=1e6 / capacity), seed=seed
    )
