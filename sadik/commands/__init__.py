"""Data commands and the engine that executes them.

The RESP and HTTP front ends (``api/``) pass in every command that the fast path does not complete.

``core/`` has the types that all commands share:

- ``command.py``: a row of the command table, and the contract of a handler.
- ``job.py``: the state of one command (``Job``) and of one client's commands (``Pipeline``).
- ``call.py``: the argument of a handler, and the code that runs one handler in a transaction.

``execution/`` runs them, in this order:

- ``admission.py``: the checks before a command runs.
- ``executor.py``: collects the commands of all clients, and dispatches them once per turn.
- ``router.py``: chooses the node for each command.
- ``forwarding.py``: sends commands to that node, and receives those of other nodes.
- ``loop.py``: the optimistic transaction loop: run, validate (ask), commit, replicate (tell).
- ``interruptions.py``: prepares the rerun of a command that must wait for the disk or another node.

``handlers/`` has one or more files per data type. ``monitoring/`` has metrics and keyspace notifications.
"""
