"""The moment at which a switchover through the Sentinels starts."""

from unittest.mock import Mock

import pytest

from tests.unit.clock import Clock
from valkeyctl.dataplane import wait
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver
from valkeyctl.dataplane.sentinel.driver import START_AT_INFO_AGE_MS, SentinelSwitchoverDriver

#: A Sentinel sends `INFO` at the first tick of its timer after a second.
PERIOD_MS = 1080


@pytest.mark.parametrize("first_age_ms", range(0, PERIOD_MS, 135))
def test_slow_reply_does_not_lengthen_the_write_gap(first_age_ms: int, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    last_info_at = clock.now - first_age_ms / 1000
    delays_s = [0.15]
    started_at = []

    def age_ms() -> int:
        return round(1000 * (clock.now - last_info_at)) % PERIOD_MS

    def list_replicas(*_commands: object) -> list[object]:
        if age_ms() in START_AT_INFO_AGE_MS and delays_s:
            clock.sleep(delays_s.pop())
        return [[[b"ip", b"target", b"port", b"6379", b"info-refresh", b"%d" % age_ms()]]]

    monkeypatch.setattr(wait, "time", clock)
    monkeypatch.setattr(SwitchoverDriver, "run", lambda *_: started_at.append(age_ms()))
    old, target = Member(0, 0), Member(0, 1)
    sentinels = {old: Mock(call=list_replicas)}
    address = Address("target", 6379)
    SentinelSwitchoverDriver(old, target, address, {}, name="name", leader=old, sentinels=sentinels, pool=Mock()).run()
    assert started_at[0] in START_AT_INFO_AGE_MS
