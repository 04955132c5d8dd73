"""The simulator: deterministic simulation testing, as in FoundationDB.

It runs the production code of whole clusters in one process and in virtual time, on simulated networks and
disks. A seed determines the whole run. ``docs/inside/simulator.md`` gives an overview.

Packages:
    runtime: The event loop, clocks, network and disk. ``nodes`` builds nodes and clusters on them.
    profiles: Seeded runs with faults, whose history (``history.py``) the ``checkers`` verify.
    laws: The campaign, in which application workloads check the six laws.
    scenarios: Scripted runs with an expected output.
    programs: Users' own asyncio programs with embedded nodes.

``testbed.py`` measures latency and staleness under load.
"""
