"""Admission control: which pipelines wait in which queue, and when they are admitted or shed."""

from types import SimpleNamespace

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.job import Pipeline, ReplyBudget
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN, OK, Failure
from sadik.commands.execution.admission import answered, job_of
from sadik.commands.execution.admission_control import AdmissionControl
from sadik.config import NodeConfig
from sadik.metrics.registry import Registry
from sadik.node.load import LoadMonitor
from tests.network import pass_ms
from tests.node.takeover.fakes import in_virtual_time, now_ns

WINDOW_BYTES = NodeConfig().peers.peer_queue_bytes_max // 8
BUSY = Failure("BUSY")


def job(line, *inner):
    words = line.encode().split()
    new_job = job_of(Session.of_http(b"0"), COMMANDS[words[0]], words)
    if inner:
        new_job.inner = [answered([], BUSY), *map(job, inner)]
    return new_job


def pipeline_of(*jobs, client=1, **fields):
    pipeline = Pipeline(Session(client, "", "", 0, True), ReplyBudget(0, None), id, 0)
    pipeline.jobs += jobs or [job("incr k")]
    for name, value in fields.items():
        setattr(pipeline if hasattr(pipeline, name) else pipeline.session, name, value)
    return pipeline


class Gate:
    """An ``AdmissionControl`` whose clients count as timed out once their sessions have ended."""

    def __init__(self):
        self.load = LoadMonitor(SimpleNamespace(monotonic_ns=now_ns), lambda: (0, 0), Registry())
        self.submitted = []
        server = SimpleNamespace(node=self, drop_if_timed_out=lambda session, begun_ns, is_queued: is_queued)
        self.entrance = AdmissionControl(server, NodeConfig(), self.submitted.append)

    def passes(self, pipeline):
        return self.entrance.passes(pipeline, pipeline.jobs[0])

    def fill(self):
        large = pipeline_of(job("set k " + "v" * WINDOW_BYTES))
        assert self.passes(large)
        return large


@in_virtual_time
async def test_only_new_requests_of_the_same_kind_queue_behind_a_full_window():
    gate, remote = Gate(), job("incr k")
    gate.fill()
    remote.node = "n2"
    for fields in ({}, {"is_part": True}, {"is_ordered": True, "client": 0}):
        assert not gate.passes(pipeline_of(**fields))
    for fields in ({"is_admitted": True}, {"from_node": True}, {"is_ordered": True}, {"bucket": b"1"}):
        assert gate.passes(pipeline_of(**fields))
    for other in (remote, job("eval x 1 k"), job("exec", "incr k")):
        assert gate.passes(pipeline_of(other))


@pytest.mark.parametrize(("line", "window"), [("incr k", 4096), ("eval x 1 k", 256)])
@in_virtual_time
async def test_a_window_counts_pipelines(line, window):
    gate, jobs = Gate(), [job(line)] * 2
    assert sum(gate.passes(pipeline_of(*jobs)) for _ in range(window + 1)) == window


@pytest.mark.parametrize(
    ("name", "spare", "has_room"), [("set", 0, False), ("set", 1, True), ("hget", 0, True)]
)
@in_virtual_time
async def test_a_window_counts_written_bytes_even_inside_exec(name, spare, has_room):
    gate, line = Gate(), f"{name} k " + "v" * (WINDOW_BYTES - 9 - spare)
    assert gate.passes(pipeline_of(job("exec", line), job("incr k")))
    assert gate.passes(pipeline_of(job("exec", "get k"))) == has_room


@pytest.mark.parametrize("stops", [False, True])
@in_virtual_time
async def test_a_queued_pipeline_is_admitted_with_a_new_timeout(stops):
    gate, queued = Gate(), pipeline_of(deadline_ns=1)
    large = gate.fill()
    assert not gate.passes(queued)
    if stops:
        gate.entrance.stop()
    gate.entrance.leave(large)
    gate.entrance.leave(large)
    await pass_ms(1)
    assert gate.submitted == [queued] * (not stops)
    assert (queued.is_admitted, queued.deadline_ns, large.queue) == (not stops, 0, None)


@pytest.mark.parametrize(("has_waiters", "others"), [(False, 1023), (False, 1024), (True, 1024)])
@in_virtual_time
async def test_queues_without_waiters_are_evicted_at_the_limit(has_waiters, others):
    gate = Gate()
    gate.fill()
    if has_waiters:
        gate.passes(pipeline_of())
    for number in range(others):
        gate.passes(pipeline_of(bucket=b"b%d" % number))
    assert gate.passes(pipeline_of()) == (others == 1024 and not has_waiters)


@pytest.mark.parametrize("is_lost", [False, True])
@in_virtual_time
async def test_commands_that_set_the_state_of_an_open_connection_are_not_shed(is_lost):
    gate, setting = Gate(), [job("watch k"), job("exec", "incr k", "select 1")]
    others = [job("incr k"), job("exec", "ping", "blpop k 0")]
    gate.entrance.refuse(pipeline := pipeline_of(answered([], OK), *others, *setting, is_lost=is_lost), BUSY)
    assert pipeline.replies() == [OK, BUSY, BUSY, *[BUSY if is_lost else NOT_RUN] * 2]
    assert (gate.submitted, pipeline.is_admitted, gate.entrance.work_of(pipeline)) == ([pipeline], True, 5)


@pytest.mark.parametrize("have_queued", [False, True])
@pytest.mark.parametrize("time_out", [False, True])
@in_virtual_time
async def test_timeouts_after_the_admission_start_shedding_if_the_requests_have_queued(have_queued, time_out):
    gate, pipelines = Gate(), [pipeline_of() for _ in range(8)]
    if have_queued:
        gate.fill()
    for pipeline in pipelines:
        gate.passes(pipeline)
    await pass_ms(600)
    for pipeline in pipelines:
        pipeline.session.has_ended = time_out
        gate.entrance.leave(pipeline)
    gate.fill()
    gate.passes(late := pipeline_of())
    await pass_ms(200)
    assert isinstance(late.jobs[0].reply, Failure) == (have_queued and time_out)
