"""Strongly consistent (linearizable) buckets, with one leader per partition.

A majority of the partition's replicas confirms every reply. Start with ``voting.py``, which defines the
vocabulary and states the invariants.

voting.py             the rules of ballots, positions and majorities, as pure functions
messages.py           the messages between replicas
sessions.py           how each message finds its handler
hard_state.py         the state that a replica keeps on disk
preferred_leaders.py  the preferred leader of each partition
election_schedule.py  when a replica holds an election
election.py           how a replica becomes the leader
term.py               the leader's side: it replicates its writes, and counts the acknowledgements
progress.py           the leader's record of each follower's progress
reconfiguration.py    when the leader changes its voters, or hands over
entries.py            how the leader turns changed records into one replicated write
following.py          the follower's side
state_transfer.py     state transfer: how a replica gets the same records as another one
cleanup.py            how a former replica removes its copy
opened_partitions.py  how all members learn that a partition is not new
expiry.py             expiry and garbage collection, as writes of the leader
restoring.py          how the leader writes the keys of a backup
partition_routes.py   where the requests of each partition are routed
bucket.py             this node's roles in one bucket
service.py            all strongly consistent buckets of this node, and their messages
core_hooks.py         the hooks through which the core calls this package
batches.py            fast-path operations at their leader
replication.py        transactions of command handlers at their leader
leader_requests.py    requests that fetch records and collections from a leader
request_errors.py     the errors of requests that a partition cannot serve
report.py             the state that operators and metrics see
"""
