"""The sliding window of a node's recent counters."""

from __future__ import annotations

from sadik.api.overview.recent import SAMPLES_MAX, CounterSampler
from sadik.metrics.instruments import SECONDS, HistogramChild
from tests.node.cluster import Cluster, run


def test_sampler_drops_samples_after_a_minute() -> None:
    """Quorums missed a minute ago are no longer a problem, and memory does not grow with uptime."""

    async def scenario() -> None:
        async with Cluster(1) as nodes:
            node, seconds = nodes.node("n1"), HistogramChild(SECONDS)
            recorder = CounterSampler(nodes.running["n1"].clock, node.instruments, lambda: [seconds])
            assert recorder.recent().history == []
            recorder.start()
            node.instruments.missed.value += 3
            node.instruments.refused.value += 2
            await nodes.pass_s(5)
            assert (recorder.recent().missed, recorder.recent().refused) == (3, 2)
            await nodes.pass_s(2 * SAMPLES_MAX)
            assert (recorder.recent().missed, recorder.recent().refused) == (0, 0)
            assert len(recorder.recent().history) == SAMPLES_MAX
            recorder.stop()

    run(scenario())
