"""Decides how a backup or restore reaches each member: directly, or relayed by another node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus

from sadik.cli.remote import Remote, RemoteError
from sadik.cli.session import CliSession
from sadik.features.processes.whole_nodes import Parts
from sadik.ids import node_of


@dataclass(frozen=True, slots=True)
class MemberAccess:
    """The remotes by which the live members are reached.

    Attributes:
        remotes: The remote for each member, by name.
        obstacle: The reason why the members' own addresses are not used; empty if they are.
        is_relayed: A request may arrive at another member than the one that it is meant for.
    """

    remotes: dict[str, Remote]
    obstacle: str = ""
    is_relayed: bool = False

    def relayed(self, member: str) -> dict[str, str]:
        """The parameters that bring a request to a member."""
        return {"process": member} if self.is_relayed else {}

    def entry_points(self) -> list[Remote]:
        """A remote for each address, for requests that any node can serve."""
        by_address = {
            address: remote
            for remote in self.remotes.values()
            for address in (remote.address, *remote.others)
        }
        return [remote.at(address) for address, remote in by_address.items()]

    @contextmanager
    def explaining_errors(self) -> Iterator[None]:
        """Explain the refusal of a relayed request, which comes from an older node."""
        try:
            yield
        except RemoteError as error:
            if not self.is_relayed or error.status != HTTPStatus.BAD_REQUEST:
                raise
            detail = (
                f"{error.document['detail']}. Upgrade all nodes to back them up through one address, which "
                f"is needed because {self.obstacle}"
            )
            raise RemoteError({**error.document, "detail": detail}, error.status) from None


def access_to(session: CliSession, members: Parts, cluster_id: str) -> MemberAccess:
    """Use the members' own addresses, or fall back to relaying if any of them fails."""
    try:
        remotes = session.all_remotes(members)
        obstacle = next(
            filter(None, (_identity_mismatch(*named_remote, cluster_id) for named_remote in remotes.items())),
            "",
        )
    except RemoteError as error:
        obstacle = str(error)
    if not obstacle:
        return MemberAccess(remotes)
    # A node cannot relay to a member that it suspects, because it has no connection to it.
    alive = [member["node"] for member in members if member["state"] == "alive"]
    return MemberAccess(dict.fromkeys(alive, session.remote), obstacle, is_relayed=len(members) > 1)


def _identity_mismatch(member: str, remote: Remote, cluster_id: str) -> str:
    """Return an error text if a different node answers at the member's address, and "" otherwise.

    A forwarded port can cause such a mismatch. Raises RemoteError.
    """
    status = remote.get("/v1/status")
    if (status.get("cluster_id"), node_of(status.get("node", member))) == (cluster_id, node_of(member)):
        return ""
    return f"{remote.address} does not lead to node {member} from this machine"
