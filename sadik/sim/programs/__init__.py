"""Runs an asyncio program with embedded nodes in the simulator (``docs/study/programs.md``).

``running.py`` has ``simulate``, and ``world.py`` the object through which a story starts machines and injects
faults. ``loop.py``, ``network.py`` and ``interpreter.py`` stand in for asyncio, TCP and the system's clocks.
``failures.py`` finds the errors that a program would hide, and ``abandoning.py`` ends its remaining tasks.
"""

from sadik.sim.programs.journal import as_client
from sadik.sim.programs.running import simulate
from sadik.sim.programs.world import World
from sadik.sim.runtime.loop import SimulationError

__all__ = ["SimulationError", "World", "as_client", "simulate"]
