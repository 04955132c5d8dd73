"""The commands on keys, and the one way in which they run.

command.py    a row of the command table
call.py       the argument of a handler, and the running of one handler on a transaction
admission.py  the checks before a command runs
executor.py   takes the commands of all clients, and hands them on
router.py     finds the node of each command
forwarding.py sends commands to that node, and takes those of other nodes
loop.py       run, ask, commit, tell

The other files have the handlers, one file for each type.
"""
