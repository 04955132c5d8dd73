"""The workloads of the campaign, written as applications write them. Each checks the laws on its own keys."""

from __future__ import annotations

from typing import Final

from sadik.sim.campaign.workloads.administration import Administration
from sadik.sim.campaign.workloads.archive import Archive
from sadik.sim.campaign.workloads.bank import Bank, BankRun
from sadik.sim.campaign.workloads.caches import Cache, ClientCaches
from sadik.sim.campaign.workloads.carts import Carts, Schedule
from sadik.sim.campaign.workloads.commands import Commands
from sadik.sim.campaign.workloads.conditions import Locks, Settings
from sadik.sim.campaign.workloads.counters import Counters, Limiters
from sadik.sim.campaign.workloads.documents import Documents
from sadik.sim.campaign.workloads.drafts import Drafts
from sadik.sim.campaign.workloads.events import Events
from sadik.sim.campaign.workloads.flushes import Flushes
from sadik.sim.campaign.workloads.journals import Journals
from sadik.sim.campaign.workloads.logins import Logins
from sadik.sim.campaign.workloads.orders import Orders
from sadik.sim.campaign.workloads.python_calls import PythonCalls, PythonCounters
from sadik.sim.campaign.workloads.queues import Bursts, ConsumerGroup, NumberedQueue, ReliableQueue
from sadik.sim.campaign.workloads.rankings import Rankings
from sadik.sim.campaign.workloads.sessions import Sessions
from sadik.sim.campaign.workloads.tenants import Tenants
from sadik.sim.campaign.workloads.tickets import Tickets
from sadik.sim.campaign.workloads.workload import Workload

_ALL: Final[tuple[type[Workload], ...]] = (
    *(Sessions, Carts, Schedule, Counters, Limiters, Locks, Settings, Bank, Rankings, Documents),
    *(ReliableQueue, NumberedQueue, ConsumerGroup, Cache, ClientCaches, Events, Tenants, Archive),
    *(Commands, Drafts, Flushes, Journals, Orders, Tickets, Bursts, BankRun, Administration),
    *(Logins, PythonCalls, PythonCounters),
)
WORKLOADS: Final = {workload.name: workload for workload in _ALL}
