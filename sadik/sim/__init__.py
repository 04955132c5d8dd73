"""The simulator: deterministic simulation testing, as in FoundationDB.

It runs the production code of whole clusters in one process and in virtual time, on simulated networks and
disks. A seed determines the whole run. ``docs/inside/simulator.md`` gives an overview.

Packages:
    runtime: The event loop, clocks, network and disk. ``nodes`` builds nodes and clusters on them.
    profiles: Seeded runs with faults, whose history (``history.py``) the ``checkers`` verify.
    exact: The clients, model and checks of the strongly consistent bucket in a profile's run.
    campaign: Seeded trials, in which application workloads check six laws (``campaign/verdict.py``).
    clients: The simulated clients. ``records`` has the event log and writes run files.
    scenarios: Scripted runs with an expected output.
    programs: Users' own asyncio programs with embedded nodes.

``testbed.py`` measures latency and staleness under load.
"""
