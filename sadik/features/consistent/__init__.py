"""Exact buckets: each partition has one owner, and a majority of its replicas confirms every answer.

voting.py             the rules of ballots, positions and majorities, as pure functions
hard_state.py         the state that a replica keeps on disk
election_schedule.py  when a replica holds an election
election.py           how a replica becomes the owner
term.py               the owner's side: it sends its writes, and counts the confirmations
following.py          a follower's side
copying.py            how a replica gets the same records as another one
cleanup.py            how a former replica removes its copy
openings.py           how all members learn that a partition is not new
restoring.py          how the owner writes the keys of a backup
bucket.py             this node's roles in one bucket
service.py            all exact buckets of this node, and their messages
batches.py            the operations of batches, at their owner
records.py            records and collections for the handlers of commands
conditions.py         the conditions of writes
"""
