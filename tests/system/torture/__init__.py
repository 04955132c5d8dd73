"""Real node processes under kill -9, SIGSTOP, network partitions and disk corruption.

The simulator's checkers judge the history. Run ``python -m tests.system.torture --minutes 60``; a short form
runs with the other system tests. With ``--exact`` the clients use a strongly consistent bucket
(``exact_rounds.py``).
"""
