"""Builds the JSON response to ``explain=1``, which shows a key's placement and each replica's state.

Ids and timestamps are hexadecimal strings, because many JSON parsers cannot represent a uint64.
"""

from __future__ import annotations

from typing import Any, cast

from sadik.api.http.documents import keys
from sadik.api.http.protocol.paths import escape
from sadik.features.consistent.voting import Ballot
from sadik.features.keyspace.messages import KeyExplanation, ReplicaView


def document(explanation: KeyExplanation) -> keys.Explanation:
    """Convert the explanation to JSON. The member "exact" exists only in strongly consistent buckets."""
    result: keys.Explanation = {
        "bucket": escape(explanation.bucket),
        "key": escape(explanation.key),
        "digest": explanation.digest,
        "token": f"{explanation.token:016x}",
        "partition": explanation.partition,
        "n": explanation.n,
        "r": explanation.r,
        "w": explanation.w,
        "replicas": [_replica(replica) for replica in explanation.replicas],
    }
    if (leadership := explanation.exact) is not None:
        result["exact"] = {
            "owner": leadership.owner or None,
            "ballot": _ballot(leadership.ballot),
            "voters": [[voter.node for voter in voter_set] for voter_set in leadership.voters],
        }
    return result


def _replica(replica: ReplicaView) -> keys.Replica:
    # The casts are for members that are ``str`` in ``ReplicaView``, and list their values in the document.
    result: keys.Replica = {
        "node": replica.node,
        "role": cast(Any, replica.role),
        "up": replica.up,
        "state": cast(Any, replica.state),
        "entries": [{"actor": f"{actor:016x}", "stamp": f"{stamp:016x}"} for actor, stamp in replica.entries],
        "siblings": replica.siblings,
        "bytes": replica.bytes,
        "holds": cast(Any, replica.holds),
    }
    if (state := replica.exact) is not None:
        result["exact"] = {
            "role": state.role,
            "promised": _ballot(state.promised),
            "position": {"ballot": _ballot(state.position.ballot), "stamp": f"{state.position.stamp:016x}"},
            "condition": cast(Any, state.condition),
            "is_voter": state.is_voter,
        }
    return result


def _ballot(ballot: Ballot) -> keys.Ballot:
    return {"number": ballot.number, "node": ballot.node}
