"""Tests of the wait for a cert-manager Certificate, of its issuer, and of the mutual trust of two certificates."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod, store
from tests.unit.operations.changes import change
from tests.unit.providers.instance import NAMESPACE, props
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.connection.tls import Certificates
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.operations.check.network.tls import refuse_issuer_change, trust_problem
from valkeyctl.providers.certificate import IssuedCertificateProvider

Object = dict[str, Any]
GROUP = "/apis/cert-manager.io/v1/namespaces/valkey"
ISSUER = {"name": "ca", "kind": "Issuer", "group": "cert-manager.io"}
TLS = {"secretName": "sessions-cert", "issuerRef": ISSUER, "members": ["sessions-s0-0.sessions-headless"]}
READY = {"type": "Ready", "status": "True", "observedGeneration": 2}


def put_certificate(fake: FakeApi, *conditions: Object) -> None:
    body = {"metadata": {"generation": 2}, "spec": {"issuerRef": {"name": "ca"}}, "status": {"conditions": conditions}}
    fake.put(f"{GROUP}/certificates/sessions-cert", body)


def failure(fake: FakeApi, timeout_s: float = 0, **tls: Any) -> str:
    with pytest.raises(ValkeyctlError) as raised:
        IssuedCertificateProvider().on_update({}, props(fake, tls={**TLS, **tls}, timeout_s=timeout_s), first_request())
    return raised.value.render()


def test_issued_certificate_must_cover_the_announced_names(fake: FakeApi, tmp_path: Path) -> None:
    put_certificate(fake, READY)
    data = Authority(tmp_path).secret("*.sessions-headless.valkey.svc")
    fake.put(f"{NAMESPACE}/secrets/sessions-cert", {"stringData": data})
    assert IssuedCertificateProvider().on_update({}, props(fake, tls=TLS, timeout_s=0), first_request())["tls"] == TLS
    assert "*.sessions-headless.valkey.svc.cluster.local" in failure(fake, clusterDomain="cluster.local")


def test_issuer_without_ca_is_refused(fake: FakeApi, tmp_path: Path) -> None:
    put_certificate(fake, READY)
    data = Authority(tmp_path).secret("*.sessions-headless.valkey.svc")
    del data["ca.crt"]
    fake.put(f"{NAMESPACE}/secrets/sessions-cert", {"stringData": data})
    assert "has no key 'ca.crt'" in failure(fake)


def test_ready_condition_of_an_earlier_spec_does_not_count(fake: FakeApi) -> None:
    put_certificate(fake, {**READY, "observedGeneration": 1})
    assert "its controller may not be running" in failure(fake)


def test_timeout_reports_the_reason_from_the_certificate_request(fake: FakeApi) -> None:
    put_certificate(fake, {**READY, "status": "False", "message": "Issuing certificate as Secret does not exist"})
    for name, message in (("sessions-cert", 'Referenced "Issuer" not found'), ("zother", "unrelated")):
        request = {
            "metadata": {"annotations": {"cert-manager.io/certificate-name": name}},
            "status": {"conditions": [{"type": "Ready", "status": "False", "message": message}]},
        }
        fake.put(f"{GROUP}/certificaterequests/{name}-1", request)
    assert 'Referenced "Issuer" not found' in failure(fake)


def test_failed_attempt_ends_the_wait(fake: FakeApi) -> None:
    put_certificate(fake, {"type": "Issuing", "status": "False", "message": "denied by policy"})
    assert "denied by policy" in failure(fake, timeout_s=600)


def test_successful_attempt_does_not_end_the_wait(fake: FakeApi) -> None:
    put_certificate(fake, {"type": "Issuing", "status": "False", "reason": "Issued"})
    assert "was not issued within 0 s" in failure(fake)


def test_issuer_can_change_only_without_running_pods(fake: FakeApi) -> None:
    put_certificate(fake, READY)
    changed = props(fake, tls={**TLS, "issuerRef": {**ISSUER, "kind": "ClusterIssuer"}})
    refuse_issuer_change(change({}, changed))
    server = pod(0)
    server["spec"]["volumes"].append({"name": "tls", "secret": {"secretName": "sessions-cert"}})
    store(fake, server)
    refuse_issuer_change(change({}, props(fake, tls=TLS)))
    with pytest.raises(ValkeyctlError, match="from Issuer ca to ClusterIssuer ca"):
        refuse_issuer_change(change({}, changed))


def test_issued_certificate_of_an_untrusted_ca_needs_consent_to_downtime(fake: FakeApi, tmp_path: Path) -> None:
    put_certificate(fake, READY)
    for name in ("old", "sessions-cert"):
        data = Authority(tmp_path / name).secret("*.sessions-headless.valkey.svc")
        fake.put(f"{NAMESPACE}/secrets/{name}", {"stringData": data})
    server = pod(0)
    server["spec"]["volumes"].append({"name": "tls", "secret": {"secretName": "old"}})
    store(fake, server)
    assert "`allowDowntime: true`" in failure(fake)
    IssuedCertificateProvider().on_update({}, props(fake, tls=TLS, timeout_s=0, allow_downtime=True), first_request())


def test_new_ca_is_untrusted_until_both_secrets_have_both_cas(tmp_path: Path) -> None:
    one, other = Authority(tmp_path / "one"), Authority(tmp_path / "other")
    ours, reissued, theirs = (Certificates(*issuer.secret("a").values()) for issuer in (one, one, other))
    assert not trust_problem(ours, reissued, "a")
    assert "its issuer is neither" in trust_problem(ours, theirs, "a")
    both = ours.ca_bundle + theirs.ca_bundle
    assert not trust_problem(
        Certificates(both, ours.certificate, ours.key), Certificates(both, theirs.certificate, theirs.key), "a"
    )


def test_invalid_certificate_is_not_reported_as_untrusted_ca(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    valid, reissued, expired = (authority.secret("a", hours=hours) for hours in (24, 24, -0.5))
    with pytest.raises(
        ChangeRefusedError, match="Secret 'a', which is no longer usable: certificate has expired"
    ) as raised:
        trust_problem(Certificates(*expired.values()), Certificates(*valid.values()), "a")
    assert "Renew the certificate in that Secret first" in str(raised.value)
    # Another check validates the new certificate, including its host names.
    for invalid in (expired, {**valid, "tls.key": reissued["tls.key"]}):
        assert not trust_problem(Certificates(*valid.values()), Certificates(*invalid.values()), "a")
