"""The workloads of the campaign, written as applications write them. Each checks the laws on its own keys."""

from __future__ import annotations

from typing import Final

from sadik.sim.laws.workloads.administration import Administration
from sadik.sim.laws.workloads.archive import Archive
from sadik.sim.laws.workloads.bank import Bank, BankRun
from sadik.sim.laws.workloads.caches import Cache, ClientCaches
from sadik.sim.laws.workloads.carts import Carts, Schedule
from sadik.sim.laws.workloads.commands import Commands
from sadik.sim.laws.workloads.conditions import Locks, Settings
from sadik.sim.laws.workloads.counters import Counters, Limiters
from sadik.sim.laws.workloads.documents import Documents
from sadik.sim.laws.workloads.drafts import Drafts
from sadik.sim.laws.workloads.events import Events
from sadik.sim.laws.workloads.flushes import Flushes
from sadik.sim.laws.workloads.journals import Journals
from sadik.sim.laws.workloads.logins import Logins
from sadik.sim.laws.workloads.orders import Orders
from sadik.sim.laws.workloads.python_calls import PythonCalls, PythonCounters
from sadik.sim.laws.workloads.queues import Bursts, ConsumerGroup, NumberedQueue, ReliableQueue
from sadik.sim.laws.workloads.rankings import Rankings
from sadik.sim.laws.workloads.sessions import Sessions
from sadik.sim.laws.workloads.tenants import Tenants
from sadik.sim.laws.workloads.tickets import Tickets
from sadik.sim.laws.workloads.workload import Workload

_ALL: Final[tuple[type[Workload], ...]] = (
    *(Sessions, Carts, Schedule, Counters, Limiters, Locks, Settings, Bank, Rankings, Documents),
    *(ReliableQueue, NumberedQueue, ConsumerGroup, Cache, ClientCaches, Events, Tenants, Archive),
    *(Commands, Drafts, Flushes, Journals, Orders, Tickets, Bursts, BankRun, Administration),
    *(Logins, PythonCalls, PythonCounters),
)
WORKLOADS: Final = {workload.name: workload for workload in _ALL}
