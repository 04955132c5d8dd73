"""Runs an asyncio program with embedded nodes in the simulator (``docs/study/programs.md``)."""

from sadik.sim.programs.world import World, simulate
from sadik.sim.runtime.loop import SimulationError

__all__ = ["SimulationError", "World", "simulate"]
