"""The machines of a simulated program, by their names and hosts."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Collection
from typing import Final

from sadik.errors import InvalidRequest
from sadik.sim.nodes.node import host_of
from sadik.sim.programs.hosting import ProgramMachine
from sadik.sim.programs.network import ProgramNetwork
from sadik.sim.runtime.files import SimFiles

STORY_HOST: Final = "127.9.0.1"


class Machines:
    """Creates machines, and keeps their names and sites in the history's ``Setup``.

    Attributes:
        by_name: The machines of nodes and programs.
        by_host: The same machines, and ``story``.
        story: The machine of the story. Its name and its site are "story", and it never starts or stops.
        on_change: Called when a machine is new or has another site.
    """

    def __init__(self, network: ProgramNetwork) -> None:
        self._network = network
        self.by_name: dict[str, ProgramMachine] = {}
        self.by_host: dict[str, ProgramMachine] = {}
        self.on_change: Callable[[], None] = lambda: None
        self.story = self._add("story", STORY_HOST)
        self.story.site = "story"

    def known_names(self) -> set[str]:
        """The names of all machines and sites."""
        return {name for machine in self.by_host.values() for name in (machine.name, machine.site)} - {""}

    def matching(self, names: Collection[str]) -> list[ProgramMachine]:
        """The machines whose name or site is among ``names``."""
        return [
            machine for machine in self.by_host.values() if machine.name in names or machine.site in names
        ]

    def free(self, name: str, site: str) -> ProgramMachine:
        """Return the machine with this name, which is created if necessary. It must not be running."""
        if name not in self.by_name:
            self.by_name[name] = self._add(name, host_of(len(self.by_name)))
        if (machine := self.by_name[name]).alive:
            raise InvalidRequest(f"{name} is already running; stop or crash it first")
        self.assign_site(machine, site)
        return machine

    def assign_site(self, machine: ProgramMachine, site: str) -> None:
        machine.site, setup, machines = site, self._network.history.setup, self.by_name.values()
        nodes = {known.name: known.site for known in machines if known.has_node}
        has_sites = len({known.site for known in machines} - {""}) > 1
        setup.nodes, setup.sites = tuple(nodes), tuple(nodes.values()) if has_sites else ()
        setup.programs = {known.name: known.site for known in machines if not known.has_node}
        for name in sorted({machine.name, site} & self.by_name.keys()):
            if len(self.matching([name])) > 1:
                warnings.warn(
                    f"{name!r} is the name of both a machine and a site, so a fault that is aimed at it "
                    "affects that machine and all machines at the site",
                    stacklevel=1,
                )
        self.on_change()

    def _add(self, name: str, host: str) -> ProgramMachine:
        network = self._network
        self.by_host[host] = ProgramMachine(name, host, network.loop, network, network.trace, SimFiles())
        return self.by_host[host]
