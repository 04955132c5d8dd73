"""The workload ``administration`` sends each kind of change, and reports one that has no effect."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from unittest.mock import AsyncMock

import pytest

from sadik.sim.campaign.clients import Response, over_http
from sadik.sim.campaign.plan import BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads import administration
from tests.network import in_virtual_time
from tests.sim.campaign.scripted import REFUSED, script_replies, violated, workload_of

CHANGES = {
    "PATCH": Law.KEPT,
    "PUT": Law.KEPT,
    "DELETE": Law.KEPT,
    "SADIK.BUCKET": Law.KEPT,
    "maxmemory": Law.KEPT,
    "notify-keyspace-events": Law.KEPT,
    "add": Law.RIGHTS,
    "set": Law.RIGHTS,
    "remove": Law.RIGHTS,
}


class Metadata:
    """Cluster metadata that acknowledges changes of the kind ``ignored`` without applying them."""

    def __init__(self, monkeypatch, ignored=""):
        self.ignored, self.kinds, self.passwords = ignored, Counter(), 0
        self.bucket, self.user, self.events = {}, None, ""
        self.down, self.stale = set(), set()
        monkeypatch.setattr(administration, "over_http", self._over_http)
        script_replies(monkeypatch, self._command)

    def _change(self, kind, **records):
        self.kinds[kind] += 1
        if kind != self.ignored:
            vars(self).update(records)

    def _command(self, node, *words):
        match words:
            case _ if node in self.down:
                return REFUSED
            case "CONFIG", "GET", name:
                return {name: self.events}
            case "CONFIG", "SET", "maxmemory", size:
                self._change("maxmemory", bucket=self.bucket | {"bytes_max": size or None})
            case "CONFIG", "SET", name, letters:
                self._change(name, events=letters)
            case name, "SET", document:
                self._change(name, bucket=self.bucket | json.loads(document))
        return "OK"

    async def _over_http(self, trial, node, method, path, body=None, *, beats, header=""):
        await asyncio.sleep(0.005)
        if path in administration.REPORTS:
            return Response(500 if path == self.ignored else 200, b"")
        if node in self.down:
            return Response(0, b"is down")
        if method == "GET":
            users = [{"name": "bob", "read": ["other"]}, *filter(None, [self.user])]
            document = {"users": users} if path == "/v1/users" else {} if node in self.stale else self.bucket
            return Response(200, json.dumps(document).encode())
        if path == "/v1/users":
            return self._change_user(**body)
        if header:
            self._change("restore", bucket=body | self.bucket)
        elif method == "PATCH":
            self._change("convert" if "slots" in body else method, bucket=self.bucket | body)
        else:
            self._change(method, bucket={"ttl_ms": None} | (body or {}))
        return Response(204, b"")

    def _change_user(self, action, new_password=False, **fields):
        self.passwords += new_password or action == "add"
        if (action == "add") == bool(self.user):
            return Response(400, b"{}")
        self._change(action, user=None if action == "remove" else (self.user or {}) | fields)
        return Response(200, b"{}")


async def administer(steps):
    workload = workload_of("administration")
    await workload.prepare()
    for _ in range(steps):
        await workload._step(workload.auditor)
    await workload.finish()
    workload.check()
    return workload.trial


@in_virtual_time
async def test_each_kind_of_change_is_sent_and_each_read_is_checked(monkeypatch):
    metadata = Metadata(monkeypatch)
    trial = await administer(150)
    assert (violated(trial), trial.verdict.counts["checked metadata"]) == (set(), 150 + 3)
    assert {*metadata.kinds} == {*CHANGES, "convert", "restore"}
    assert metadata.passwords == 3


@pytest.mark.parametrize("exists", [False, True])
@in_virtual_time
async def test_a_user_is_added_again_only_after_a_change_has_missed_it(monkeypatch, exists):
    metadata, workload = Metadata(monkeypatch, "remove"), workload_of("administration")
    metadata.user, workload._add_user = {"name": "ann"} if exists else None, AsyncMock()
    for _ in range(100):
        await workload._change_user(workload.auditor)
    assert (0 < workload._add_user.await_count < 30, workload._add_user.called) == (not exists, not exists)


@pytest.mark.parametrize("kind", CHANGES)
@in_virtual_time
async def test_an_acknowledged_change_without_an_effect_is_reported(monkeypatch, kind):
    metadata, workload = Metadata(monkeypatch, kind), workload_of("administration")
    change, read = (
        (workload._change_user, workload._read_user)
        if CHANGES[kind] is Law.RIGHTS
        else (workload._change_setting, workload._read_setting)
        if kind.startswith("notify")
        else (workload._change_bucket, workload._read_bucket)
    )
    await workload.prepare()
    for _ in range(100):
        before = metadata.kinds[kind]
        await change(workload.auditor)
        if metadata.kinds[kind] > before or kind == "add":
            await asyncio.sleep(0.01)
            workload._reads.append(await read(workload.auditor, "n1"))
            workload.check()
        if violated(workload.trial):
            break
    assert violated(workload.trial) == {CHANGES[kind]}


@pytest.mark.parametrize(
    ("response", "outcome"),
    [
        (Response(200, b"{}"), "done"),
        (Response(204, b""), "done"),
        (Response(400, b"bad"), "refused"),
        (Response(503, b'{"outcome": "refused"}'), "refused"),
        (Response(503, b'{"outcome": "unknown"}'), "unknown"),
        (Response(0, b"timed out"), "unknown"),
    ],
)
@in_virtual_time
async def test_trial_log_shows_the_outcome_of_a_request(monkeypatch, response, outcome):
    workload, log = workload_of("administration"), []
    workload.trial.tell = log.append
    monkeypatch.setattr(administration, "over_http", lambda *_, **__: asyncio.sleep(0, response))
    call = await workload._request("PATCH", "/path", {"n": 1}, node="n2")
    assert (call.outcome, log) == (outcome, [str(call)])
    assert log[0].startswith("`PATCH /path {'n': 1} ` at n2")


@pytest.mark.parametrize(("fault", "laws"), [("", set()), ("stale", {Law.NO_TRAP}), ("down", {Law.NO_TRAP})])
@pytest.mark.parametrize("ends", [False, True])
@in_virtual_time
async def test_all_nodes_must_agree_in_the_end(monkeypatch, fault, laws, ends):
    metadata, workload = Metadata(monkeypatch), workload_of("administration")
    if fault:
        metadata.bucket = {"ttl_ms": 1} if fault == "stale" else {}
        getattr(metadata, fault).add("n2")
        if ends:
            asyncio.get_running_loop().call_later(5, getattr(metadata, fault).clear)
    await workload.finish()
    assert violated(workload.trial) == (set() if ends else laws)


@in_virtual_time
async def test_only_the_final_read_must_show_a_change_made_during_a_fault(monkeypatch):
    Metadata(monkeypatch, "add")
    workload = workload_of("administration")
    workload.trial.fault_periods.open(workload.trial.now_ms())
    await workload.prepare()
    await asyncio.sleep(1)
    workload._reads.append(await workload._read_user(workload.auditor, "n1"))
    workload.check()
    assert violated(workload.trial) == set()
    await workload.finish()
    workload.check()
    assert violated(workload.trial) == {Law.RIGHTS}


@in_virtual_time
async def test_request_carries_its_extra_header(monkeypatch):
    sent = []

    async def send_request(address, request, timeout_s):
        sent.append(request)
        return REFUSED

    monkeypatch.setattr("sadik.sim.campaign.clients.send_request", send_request)
    await over_http(workload_of("administration").trial, "n1", "GET", "/", header="Name: value")
    assert sent[0].endswith(b"\r\nName: value\r\n\r\n")


@pytest.mark.deep
def test_a_healthy_cluster_acknowledges_the_changes_and_breaks_no_law():
    plan, log = (
        TrialPlan(1, 2, (BucketPlan("app", ("administration",)),), (Episode(()),) * 4, stamina=99),
        [],
    )
    verdict = simulate(plan, log.append)
    assert (verdict.violations, verdict.counts["checked metadata"] > 20) == ([], True)
    for request in ("PATCH /v1/buckets", "'add'", "'set'", "SADIK.BUCKET SET", "CONFIG SET notify"):
        assert any(request in line and "(done:" in line for line in log), request


@in_virtual_time
async def test_restore_may_set_a_property_that_no_request_has_changed(monkeypatch):
    metadata, workload = Metadata(monkeypatch), workload_of("administration")
    workload.rng.choices = lambda *_: ["restore"]
    await workload._change_bucket(workload.auditor)
    await workload.finish()
    workload.check()
    assert (metadata.bucket, violated(workload.trial)) == ({"ttl_ms": 1}, set())


@in_virtual_time
async def test_a_recovered_cluster_must_answer_each_report(monkeypatch):
    Metadata(monkeypatch, ignored="/v1/overview")
    await (workload := workload_of("administration")).finish()
    assert violated(workload.trial) == {Law.NO_TRAP}
