"""One setting of an experiment (a cluster, its links and its load), and the code that runs it."""

from __future__ import annotations

import pickle
import subprocess
import sys
from collections.abc import Callable, Coroutine, Mapping
from copy import deepcopy
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final, NamedTuple, get_args

from sadik import parts
from sadik.config import VNODES_MAX, SyncMode
from sadik.env.imports import PYTHON
from sadik.errors import InvalidRequest, SadikError
from sadik.kernels.buffers import Hasher
from sadik.members.placements import BALANCED, Task
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.policies import KINDS, FailureDetector, Policies, ReadRepair, ReplicaSelection, load_policy
from sadik.sim.clients.applications import APPLICATIONS, Application, AuditedLoad
from sadik.sim.latency import Exponential, Latency, Shifted
from sadik.sim.load import Act, Rate
from sadik.sim.measurements import Load
from sadik.sim.policy import Policy
from sadik.sim.runtime.bottlenecks import Bottleneck
from sadik.sim.runtime.guest_engine import check_engine
from sadik.sim.shape import Shape
from sadik.sim.testbed import Links, Testbed, Through, measure, steady
from sadik.sim.traffic import ZIPF
from sadik.sim.work import MEASURED, Costs
from sadik.storage.key_value_engine import KeyValueEngine
from sadik.study.fault_words import NO_FAULT, PlannedFault, faults_of, strike
from sadik.study.own import load_file, pickled
from sadik.study.round_trips import ROUND_TRIP_MS_MAX, SITES_MAX, RoundTrips
from sadik.study.workloads import CommandTemplate, is_used, workload_of

_CLIENT_LINK: Final = Exponential(0.25)
_WAIT_AFTER_FILL_S: Final = 1.0
_RANGES: Final[Mapping[str, tuple[float, float]]] = {
    "nodes": (1, 250),
    "n": (1, 250),
    "keys": (1, 10**7),
    "value_bytes": (1, 60_000),
    "clients": (1, 10_000),
    "per_s": (0.001, 10**6),
    "seconds": (0.001, 10**7),
    "far_ms": (0, ROUND_TRIP_MS_MAX),
    "partitions": (1, 16_384),
    "joins": (0, 249),
    "leaves": (0, 249),
    "takeover_ms": (10, 3_600_000),
}
_SKEWS: Final = {"zipf": ZIPF, "uniform": 0.0}
_BUCKETS: Final[Mapping[str, Mapping[str, Any]]] = {
    "plain": {},
    "exact": {"consistent": True},
    "together": {"together": True},
    "anywhere": {"updates": "anywhere"},
    "local": {"r": "local", "w": "local"},
    "home": {"r": "local", "w": "local", "home": "z0"},
}
_ELECTIONS_S: Final = 5.0
"""The time by which each strongly consistent partition has elected its first replica as leader."""
_OWN_FIELDS: Final = {"nodes", "zones", "n", "r", "w", "sync", "partitions", "placement", "vnodes"}
"""The fields of ``Shape`` that ``Setting.shape`` must not set, because a setting has its own."""
_CHANGE_AT: Final = 0.25
"""Nodes join and leave after this share of the load's duration."""
_WORKER_PROGRAM: Final = """\
import sys
from sadik.study.setting import Setting, serve
sys.path.append(sys.argv.pop())
for name in sys.argv[2:]:
    if name not in Setting.__dataclass_fields__:
        sys.exit(f"its settings have no {name}")
serve()
"""
"""The program for another Python environment. It refuses fields that an older Sadik would ignore.

Its arguments are the study's file, the names of the fields in use, and the directory of the user's modules.
"""


@dataclass(frozen=True, slots=True)
class Setting:
    """Everything that an experiment may vary. ``docs/study/experiments.md`` describes the fields.

    Raises:
        InvalidRequest: A field has a value that it cannot have.
    """

    nodes: int = 3
    sites: int | RoundTrips = 1
    far_ms: float = 80
    link: float | Latency = 0.5
    disk: float | Latency = 2.0
    sync: SyncMode = "interval"
    n: int = 3
    r: Quorum | None = None
    w: Quorum | None = None
    pr: int | None = None
    pw: int | None = None
    lww: bool = False
    shape: Mapping[str, Any] = field(default_factory=dict)
    workload: str | Act = "a"
    keys: int = 300
    value_bytes: int = 100
    per_s: float = 200
    seconds: float = 10
    rate: Rate | None = None
    clients: int = 30
    through: Through = "node"
    faults: Callable[[Testbed], Coroutine[Any, Any, object]] | None = None
    policy: Policy | None = None
    python: str = ""
    work: float | Costs = 0
    partitions: int = 64
    placement: str | Callable[[Task], object] | None = None
    vnodes: int | None = None
    bandwidth: float | None = None
    loss: float = 0
    joins: int = 0
    leaves: int = 0
    fault: str = NO_FAULT
    distribution: str | float = "zipf"
    bucket: str = "plain"
    hash: str | Hasher = Shape().hash
    engine: str | type[KeyValueEngine] = Shape().engine
    takeover_ms: int = Shape().takeover_ms
    replica_selection: ReplicaSelection | str | None = None
    failure_detector: FailureDetector | str | None = None
    read_repair: ReadRepair | str | None = None

    def __post_init__(self) -> None:
        for name, (least, most) in _RANGES.items():
            kinds = (int, float) if name in ("per_s", "seconds", "far_ms") else (int,)
            if type(value := getattr(self, name)) not in kinds or not least <= value <= most:
                noun = "a number" if float in kinds else "a whole number"
                raise InvalidRequest(f"{name} must be {noun} from {least:,} to {most:,}, not {value!r}")
        if not isinstance(self.sites, RoundTrips) and self.sites not in range(1, SITES_MAX + 1):
            raise InvalidRequest(
                f"sites must be a number from 1 to {SITES_MAX}, or a table of round-trip times, not "
                f"{self.sites!r}"
            )
        if self.nodes < self.site_count:
            raise InvalidRequest(
                f"{self.site_count} sites need at least {self.site_count} nodes, not {self.nodes}"
            )
        for name in ("r", "w", "pr", "pw"):
            words = ("local", "each") if len(name) == 1 else ()
            if (value := getattr(self, name)) not in (None, *range(len(name) == 1, self.n + 1), *words):
                raise InvalidRequest(
                    f"{name} must be {' or '.join([f'a number up to n={self.n}', *words])}, not {value!r}"
                )
        for name, known in (
            ("sync", get_args(SyncMode)),
            ("through", get_args(Through)),
            ("lww", (False, True)),
            ("bucket", tuple(_BUCKETS)),
        ):
            if (value := getattr(self, name)) not in known:
                raise InvalidRequest(f"{name} must be one of {', '.join(map(str, known))}, not {value!r}")
        for name in ("link", "disk"):
            value = getattr(self, name)
            if not (0 <= value <= 60_000 if isinstance(value, int | float) else hasattr(value, "times_ms")):
                raise InvalidRequest(
                    f"{name} must be a mean time of 0 to 60,000 ms or a distribution, not {value!r}"
                )
        if not (
            isinstance(self.work, Costs) or (type(self.work) in (int, float) and 0 <= self.work <= 10_000)
        ):
            raise InvalidRequest(
                "invalid `work`: expected a CPU cost factor from 0 to 10,000 or a Costs object, "
                f"got {self.work!r}"
            )
        free = {field.name for field in fields(Shape)} - _OWN_FIELDS - {"processes"}
        if unknown := sorted(set(self.shape) - free):
            raise InvalidRequest(
                f"unknown cluster option {unknown[0]!r}; available: {', '.join(sorted(free))}"
            )
        if not callable(self.workload):
            workload_of(str(self.workload), 1, self.skew, 1)
        Shape(engine=self.engine, hash=self.hash)  # Checks the parts that are objects.
        if isinstance(self.hash, str):
            parts.HASHES.check(self.hash)
        if isinstance(self.engine, str):
            check_engine(self.engine)
        self.planned_faults()
        self.policies()
        self._check_layout()
        Bottleneck(self.bandwidth, self.loss)

    @property
    def skew(self) -> float:
        """The exponent of Zipf's law that ``distribution`` names."""
        given = self.distribution
        if not 0 <= (skew := _SKEWS.get(given, -1) if isinstance(given, str) else given) <= 10:
            raise InvalidRequest(
                f"distribution must be zipf, uniform, or an exponent from 0 to 10, not {given!r}"
            )
        return skew

    def policies(self) -> Policies:
        """The nodes' policies. A field holds an object, the name of an installed policy, or ``default``."""
        given = {kind: value for kind in KINDS if (value := getattr(self, kind)) != "default"}
        loaded = {kind: load_policy(kind, name) for kind, name in given.items() if isinstance(name, str)}
        return Policies(**(given | loaded))

    def planned_faults(self) -> list[PlannedFault]:
        return faults_of(str(self.fault), self.nodes, self.site_count, self.seconds)

    def why_without_effect(self, name: str) -> str:
        """The reason why the value of a field cannot take effect; empty if it can."""
        value, nodes = getattr(self, name), self.nodes + self.joins
        match name:
            case "far_ms" | "link" if isinstance(self.sites, RoundTrips):
                return "with a table of round trips; change the table instead"
            case "far_ms" if self.site_count == 1:
                return "with one site; also set sites=3"
            case "bandwidth" | "loss" | "link" | "takeover_ms" if nodes == 1:
                return "with one node; also set nodes=3"
            case _ if name in KINDS and nodes == 1:
                return "with one node; also set nodes=3"
            case "n" | "r" | "w" | "pr" | "pw" if isinstance(value, int) and value > nodes:
                return f"above nodes={nodes}; also set nodes={value}"
            case "hash" | "engine" | "takeover_ms" if name in self.shape:
                return "when shape sets it too; remove it from shape"
            case "vnodes" if self.placement == BALANCED.name:
                return "with the placement balanced; set placement=tokens"
            case "bucket" if value == "home" and self.site_count == 1:
                return "with one site; also set sites=3"
            case "lww" if self.bucket == "exact":
                return "with bucket=exact, which has no siblings"
            case "policy" if value and type(value).choose is not Policy.choose and self.through != "layout":
                return 'on the choice of a replica without through="layout"'
            case "keys" | "value_bytes" if callable(self.workload) or self.joins or self.leaves:
                # They determine the initial data, which a function may read and rebalancing moves.
                return ""
            case "distribution" if callable(self.workload):
                return "on a workload that is a function"
            case "keys" | "distribution" | "value_bytes" if not is_used(name, str(self.workload)):
                return f"on the workload {self.workload!r}"
        return ""

    def _check_layout(self) -> None:
        if self.partitions & (self.partitions - 1):
            raise InvalidRequest(f"partitions must be a power of two, not {self.partitions}")
        if self.nodes + self.joins > (most := _RANGES["nodes"][1]):
            raise InvalidRequest(f"nodes plus joins must be at most {most}, not {self.nodes + self.joins}")
        if self.leaves >= self.nodes:
            raise InvalidRequest(f"leaves must be less than nodes={self.nodes}, not {self.leaves}")
        if self.vnodes is not None and (type(self.vnodes) is not int or not 1 <= self.vnodes <= VNODES_MAX):
            raise InvalidRequest(
                f"vnodes must be a whole number from 1 to {VNODES_MAX:,}, not {self.vnodes!r}"
            )
        self.placement_fields()

    def placement_fields(self) -> dict[str, Any]:
        """The fields ``placement`` and ``vnodes`` of the cluster's shape. Raises InvalidRequest.

        ``vnodes`` alone means ``tokens``. ``balanced`` ignores ``vnodes``, so an experiment may vary both.
        """
        placement = self.placement
        if placement is None:
            placement = "tokens" if self.vnodes else BALANCED.name
        vnodes = 0 if placement == BALANCED.name else self.vnodes or 0
        return {
            "placement": placement,
            "vnodes": Shape(placement=placement, vnodes=vnodes).chosen_placement.vnodes,
        }

    @property
    def site_count(self) -> int:
        return len(self.sites.names) if isinstance(self.sites, RoundTrips) else int(self.sites)

    def links(self) -> Links:
        """The one-way latencies, by the sites of sender and receiver."""
        if isinstance(self.sites, RoundTrips):
            return self.sites.links()
        link, sites = _latency(self.link), range(self.site_count)
        return [
            [link if site == other else Shifted(link, self.far_ms / 2) for other in sites] for site in sites
        ]


class Outcome(NamedTuple):
    """The result of one run of a setting. ``sent_bytes`` is the traffic between nodes during the load."""

    load: Load
    sent_bytes: int


def run_setting(seed: str, point: tuple[Setting, str]) -> Outcome:
    """Run a setting once. The same seed gives all settings the same requests at the same times.

    Args:
        point: The setting, and the file of the study that defines its functions and classes, if any.
    """
    setting, file = point
    if setting.python:
        return _run_in_other_python(seed, setting, file)
    sites, faults = setting.site_count, setting.planned_faults()
    act = setting.workload
    act = (
        workload_of(act, setting.keys, setting.skew, setting.value_bytes)
        if isinstance(act, str)
        else deepcopy(act)
    )

    async def scenario(bed: Testbed) -> Outcome:
        await bed.client().fill([b"key %d" % number for number in range(setting.keys)], setting.value_bytes)
        if isinstance(act, CommandTemplate):
            await act.prepare(bed.client())
        await bed.sleep(_ELECTIONS_S if setting.bucket == "exact" else _WAIT_AFTER_FILL_S)
        members, contacted = bed.nodes[: setting.nodes], bed.nodes[: len(bed.nodes) - setting.joins]
        if silenced := max([fault.silenced for fault in faults], default=0):
            # The first ``sites`` nodes are one per site, and the clients of every site need at least one
            # node.
            contacted = members[: max(sites, setting.nodes - silenced)]
        bed.limit_links(mbit_per_s=setting.bandwidth, loss=setting.loss)
        before = bed.traffic_bytes().sum()
        if setting.faults is not None:
            bed.meanwhile(setting.faults(bed))
        loads = [
            bed.load(
                act,
                per_s=setting.per_s / sites,
                seconds=setting.seconds,
                clients=setting.clients,
                site=site,
                through=setting.through,
                rate=setting.rate,
                name="setting",
                nodes=contacted,
            )
            for site in range(sites)
        ]
        ended = await bed.together(*loads, _change_nodes(bed, setting), strike(bed, members, faults))
        load, sent_bytes = Load.sum(filter(None, ended)), int(bed.traffic_bytes().sum() - before)
        if isinstance(act, Application):
            if faults and faults[-1].end_s is None:
                await faults[-1].switch(bed, members, ends=True)
            await bed.settle()
            await act.audit(bed.client(node=0), load := AuditedLoad(load.reads, load.writes))
        return Outcome(load, sent_bytes)

    return on_cluster(setting, scenario, seed)


async def _change_nodes(bed: Testbed, setting: Setting) -> None:
    if not setting.joins and not setting.leaves:
        return
    await bed.sleep(_CHANGE_AT * setting.seconds)
    joining = bed.nodes[len(bed.nodes) - setting.joins :]
    leaving = bed.nodes[setting.nodes - setting.leaves : setting.nodes]
    try:
        await bed.change_layout(join=joining, leave=leaving)
    except SadikError as error:
        change = f"joins={setting.joins} leaves={setting.leaves}"
        raise InvalidRequest(f"simulated layout change ({change}) failed: {error}") from None


def on_cluster[T](setting: Setting, scenario: Callable[[Testbed], Coroutine[Any, Any, T]], seed: str) -> T:
    """Run ``scenario`` on a new cluster with the nodes, links and quorums of a setting."""

    async def whole(bed: Testbed) -> T:
        if isinstance(setting.sites, RoundTrips):
            bed.name_sites(setting.sites.names)
        quorums = {name: value for name in ("r", "w", "pr", "pw") if (value := getattr(setting, name))}
        await bed.set_properties(lww=setting.lww, **{**_BUCKETS[setting.bucket], **quorums})
        return await scenario(bed)

    sites, work = setting.site_count, setting.work
    costs = work if isinstance(work, Costs) else MEASURED.times(work) if work else None
    shape = steady(
        nodes=setting.nodes,
        n=setting.n,
        zones=sites if sites > 1 else 0,
        sync=setting.sync,
        partitions=setting.partitions,
        **setting.placement_fields(),
        **{
            "hash": setting.hash,
            "engine": setting.engine,
            "takeover_ms": setting.takeover_ms,
            **setting.shape,
        },
    )
    shape = replace(shape, spares=shape.spares + setting.joins)
    return measure(
        whole,
        shape,
        link=setting.links(),
        client_link=_CLIENT_LINK,
        sync=_latency(setting.disk),
        policy=setting.policy,
        policies=setting.policies(),
        seed=seed,
        costs=costs,
    )


def _latency(given: float | Latency) -> Latency:
    return Exponential(given) if isinstance(given, int | float) else given


def _run_in_other_python(seed: str, setting: Setting, file: str) -> Outcome:
    """Run a setting with the Sadik of another Python environment."""
    usual = Setting()
    given = [
        field.name for field in fields(Setting) if getattr(setting, field.name) != getattr(usual, field.name)
    ]
    # A notebook has no file, and imports from the working directory.
    script = file or getattr(sys.modules["__main__"], "__file__", "")
    directory = Path(script).resolve().parent if script else Path.cwd()
    command = [setting.python, *PYTHON[1:], "-c", _WORKER_PROGRAM, file, *given, str(directory)]
    work = pickled((seed, replace(setting, python="")))
    try:
        done = subprocess.run(command, input=work, capture_output=True, check=False)
    except OSError as error:
        raise InvalidRequest(f"cannot run {setting.python}: {error.strerror}") from None
    if done.returncode or not done.stdout.startswith(pickle.PROTO):
        cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2] or "it gave no result"
        raise InvalidRequest(f"simulation failed under {setting.python}: {cause}")
    outcome: Outcome = pickle.loads(done.stdout)
    workload, reads = setting.workload, outcome.load.reads
    if isinstance(workload, str) and len(workload) > 1 and workload.lower() not in APPLICATIONS:
        # Version 0.4.0 does not mark the reads that it cannot judge.
        reads.samples = [sample._replace(is_judged=sample.time_ms is None) for sample in reads.samples]
    return outcome


def serve() -> None:
    """Run a pickled setting from standard input, and write its outcome to standard output."""
    result, sys.stdout = sys.stdout.buffer, sys.stderr
    load_file(sys.argv[1])
    seed, setting = pickle.load(sys.stdin.buffer)
    # The setting of an older commit has fewer fields.
    setting = Setting(
        **{
            field.name: getattr(setting, field.name)
            for field in fields(Setting)
            if hasattr(setting, field.name)
        }
    )
    pickle.dump(run_setting(seed, (setting, "")), result)
    result.flush()
