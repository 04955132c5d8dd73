"""The separate Sentinel port of a real node."""

import socket

import pytest
import redis

SECRET, PASSWORD = "a secret of the nodes", "only for Sentinel"


@pytest.fixture
def start(start_node, tmp_path):
    def start(password=None, *options):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        for name, text in (("--secret-file", SECRET), ("--resp-sentinel-password-file", password)):
            if text:
                (tmp_path / name).write_text(text)
                options += (name, str(tmp_path / name))
        return start_node("--resp-sentinel", f"127.0.0.1:{port}", *options), port

    return start


@pytest.mark.parametrize(("protocol", "processes"), [(2, "1"), (3, "2")])
def test_sentinel_port_names_the_master_without_a_password_and_serves_no_data(start, protocol, processes):
    _, port = start(None, "--processes", processes, "--process-ports", "0")
    sentinels = redis.Sentinel([("127.0.0.1", port)], sentinel_kwargs={"protocol": protocol})
    with sentinels.sentinels[0] as sentinel, sentinels.master_for("mymaster", password=SECRET) as master:
        assert master.set("key", "value")
        assert sentinel.info()["redis_mode"] == "sentinel"
        assert sentinel.execute_command("AUTH", SECRET)
        for command in ("GET key", "CLIENT LIST", "PUBLISH +switch-master x", "EVAL return 0", "RESET"):
            with pytest.raises(redis.ResponseError, match="serves no data"):
                sentinel.execute_command(*command.split())
        with sentinel.pubsub() as listener:
            listener.psubscribe("*")
            assert listener.get_message(timeout=10)["type"] == "psubscribe"
            assert master.publish("news", "private") == 0
            listener.ping()
            assert listener.get_message(timeout=10)["type"] == "pong"


def test_sentinel_port_has_a_separate_password(start):
    node, port = start(PASSWORD)
    for target_port, password in ((port, None), (port, SECRET), (node.resp_port, PASSWORD)):
        with (
            redis.Redis(port=target_port, password=password, retry=None) as client,
            pytest.raises(redis.AuthenticationError),
        ):
            client.sentinel_masters()
    with redis.Redis(port=port, password=PASSWORD) as client:
        assert client.sentinel_masters()["mymaster"]["port"] == node.resp_port
