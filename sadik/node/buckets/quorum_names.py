"""The names of quorums: a number of replies, ``local`` or ``each``.

``local`` is a majority of the replicas in the site that serves the key (``site_quorums.local_quorums``).
``each`` is a majority in every site that has replicas.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from sadik.kernels import quorum

Quorum: TypeAlias = int | Literal["local", "each"]

SITE_QUORUMS: Final[dict[Quorum, int]] = {"local": quorum.LOCAL, "each": quorum.EACH}
"""The numbers by which the quorum kernel knows ``local`` and ``each``."""


def name_of(need: int) -> Quorum:
    """Translate a number of the quorum kernel back into a quorum."""
    return next((name for name, number in SITE_QUORUMS.items() if number == need), need)
