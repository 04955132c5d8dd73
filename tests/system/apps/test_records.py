"""Libraries that store multi-field records in hashes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from redis import Redis

from tests.system.apps.conftest import HOST, needs_package

pytestmark = pytest.mark.filterwarnings("ignore")


@needs_package("redis_om")
def test_redis_om(url: str) -> None:
    """Models are accessed by primary key; queries would need a search module."""
    from redis_om import HashModel, NotFoundError, get_redis_connection

    class Customer(HashModel, index=True):
        name: str
        age: int
        joined: datetime

        class Meta:
            database = get_redis_connection(url=url)
            global_key_prefix = "shop"

    joined = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    ada = Customer(name="Ada", age=36, joined=joined)
    ada.save()
    found = Customer.get(ada.pk)
    assert (found.name, found.age, found.joined) == ("Ada", 36, joined)
    ada.update(age=37)
    assert Customer.get(ada.pk).age == 37
    ada.expire(100)
    assert 90 < Customer.db().ttl(ada.key()) <= 100
    bob = Customer(name="Bob", age=20, joined=joined)
    Customer.add([bob, Customer(name="Eve", age=21, joined=joined)])
    assert len(list(Customer.all_pks())) == 3
    assert Customer.delete(ada.pk) == 1
    with pytest.raises(NotFoundError):
        Customer.get(ada.pk)


@needs_package("feast")
def test_feast_online_store(port: int, tmp_path: Path) -> None:
    """Features of two drivers are pushed into the online store and read back."""
    import pandas
    from feast import Entity, FeatureStore, FeatureView, Field, FileSource, PushSource, RepoConfig, ValueType
    from feast.types import Float32, Int64

    store = FeatureStore(
        config=RepoConfig(
            project="rides",
            provider="local",
            registry=str(tmp_path / "registry.db"),
            online_store={"type": "redis", "connection_string": f"{HOST}:{port}"},
            entity_key_serialization_version=3,
        )
    )
    now = datetime.now(UTC)
    rows = pandas.DataFrame(
        {
            "driver": [1, 2],
            "trips": [10, 20],
            "rating": [4.5, 3.5],
            "at": [now - timedelta(hours=1)] * 2,
        }
    )
    rows.to_parquet(tmp_path / "rows.parquet")
    driver = Entity(name="driver", join_keys=["driver"], value_type=ValueType.INT64)
    file = FileSource(path=str(tmp_path / "rows.parquet"), timestamp_field="at")
    view = FeatureView(
        name="stats",
        entities=[driver],
        ttl=timedelta(days=1),
        schema=[Field(name="trips", dtype=Int64), Field(name="rating", dtype=Float32)],
        source=PushSource(name="pushed", batch_source=file),
    )
    store.apply([driver, view])
    store.push("pushed", rows)

    def trips() -> list[int | None]:
        wanted = [{"driver": number} for number in (1, 2, 3)]
        return store.get_online_features(["stats:trips", "stats:rating"], wanted).to_dict()["trips"]

    assert trips() == [10, 20, None]
    # An older row does not replace a newer one.
    store.push("pushed", rows.assign(trips=[11, 21], at=[now, now - timedelta(hours=2)]))
    assert trips() == [11, 20, None]
    with Redis(HOST, port) as client:
        assert client.dbsize() == 2
        store.teardown()
        assert client.dbsize() == 0
