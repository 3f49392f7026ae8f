"""Tests of an instance's TLS protocols and ciphers against those of its running Sentinels."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import change
from tests.unit.providers.instance import props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.records.sentinel_tls import tls_annotations
from valkeyctl.operations.check.network.sentinel_tls import check_sentinel_tls, disjoint_directive

OLD, NEW = {"tls-protocols": "TLSv1.2"}, {"tls-protocols": "TLSv1.3"}


@pytest.mark.parametrize(
    ("first", "second", "directive"),
    [
        ({}, NEW, ""),
        ({"tls-protocols": "TLSv1.2 TLSv1.3"}, OLD, ""),
        (OLD, NEW, "tls-protocols"),
        ({}, {"tls-ciphersuites": "TLS_AES_256_GCM_SHA384"}, ""),
        (
            {"tls-ciphersuites": "TLS_AES_128_GCM_SHA256"},
            {"tls-ciphersuites": "TLS_AES_256_GCM_SHA384"},
            "tls-ciphersuites",
        ),
        ({"tls-ciphers": "ECDHE+AESGCM"}, {"tls-ciphers": "ECDHE+CHACHA20"}, ""),
        ({**OLD, "tls-ciphers": "ECDHE+AESGCM"}, {"tls-ciphers": "ECDHE+CHACHA20"}, "tls-ciphers"),
        ({**OLD, "tls-ciphers": "ECDHE+AESGCM"}, {}, ""),
    ],
)
def test_peers_need_a_common_protocol_and_cipher(first: dict[str, str], second: dict[str, str], directive: str) -> None:
    assert disjoint_directive(first, second) == disjoint_directive(second, first) == directive


@pytest.fixture
def pods(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(SentinelDiscovery, "pods", listed := Mock(return_value=[]))
    return listed


def sentinel(settings: dict[str, str]) -> dict[str, object]:
    return {"metadata": {"annotations": tls_annotations(settings)}, "status": {"phase": "Running"}}


def warnings(fake: FakeApi, settings: dict[str, str], *, own: bool, paused: bool = False) -> list[str]:
    sentinels = {"name": "n", "set": "orders-sentinel", "replicas": 3, "quorum": 2, "own": own}
    tls = {"secretName": "tls"}
    inputs = props(fake, architecture="failover", sentinels=sentinels, tls=tls, settings=settings, paused=paused)
    check_sentinel_tls(change({}, inputs, engine := Mock()))
    return [call.args[0] for call in engine.warn.mock_calls]


def test_change_that_would_cut_off_running_sentinels_is_refused(fake: FakeApi, pods: Mock) -> None:
    pods.return_value = [sentinel({}), sentinel(OLD)]
    with pytest.raises(ChangeRefusedError, match="Allow both"):
        warnings(fake, NEW, own=True)
    assert warnings(fake, NEW, own=True, paused=True) == []
    assert warnings(fake, {"tls-protocols": "TLSv1.2 TLSv1.3"}, own=True) == []


def test_owner_of_shared_sentinels_is_named_until_they_have_the_setting(fake: FakeApi, pods: Mock) -> None:
    for existing in ([], [sentinel({})]):
        pods.return_value = existing
        (warning,) = warnings(fake, NEW, own=False)
        assert "belong to orders" in warning
        assert "`tls-protocols`" in warning
        assert warnings(fake, {}, own=False) == []
    pods.return_value = [sentinel(NEW)]
    assert warnings(fake, NEW, own=False) == []
