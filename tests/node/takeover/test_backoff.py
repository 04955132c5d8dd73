"""How long a demoted node waits before it coordinates again."""

from sadik.node.takeover.backoff import STARTING, DemotionBackoff

S = 1_000_000_000


def ends_at(backoff, at_ns):
    return backoff.is_over(at_ns, is_behind=False) and not backoff.is_over(at_ns - 1, is_behind=False)


def test_a_starting_node_waits_only_to_catch_up():
    backoff = DemotionBackoff(S // 10, 5 * S)
    assert backoff.reason == STARTING
    assert ends_at(backoff, 5 * S)
    backoff.note_unhealthy(6 * S)
    assert ends_at(backoff, 6 * S)
    assert not backoff.is_over(86_400 * S, is_behind=True)


def test_the_wait_doubles_with_each_relapse_and_resets_after_a_healthy_period():
    backoff, now_ns = DemotionBackoff(S // 10, 0), 0
    for healthy_s, wait_s in [(0, 1), (63, 2), (1, 4), (1, 8), (1, 16), (1, 32), (1, 64), (1, 64), (64, 1)]:
        backoff.begin("slow", now_ns + healthy_s * S)
        now_ns += (healthy_s + wait_s) * S
        assert backoff.reason == "slow"
        assert ends_at(backoff, now_ns)
        backoff.end(now_ns)
