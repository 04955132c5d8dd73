"""Each part keeps the contract of its kind."""

from sadik.testing import EngineSuite, HashSuite, PlacementSuite, ResolverSuite, TransportSuite


class TestSqlite(EngineSuite):
    name = "sqlite"


class TestBlake2b(HashSuite):
    name = "blake2b"


class TestUnix(TransportSuite):
    name = "unix"


class TestRendezvous(PlacementSuite):
    name = "rendezvous"


class TestCart(ResolverSuite):
    name = "cart"
