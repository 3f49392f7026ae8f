"""Tests of the mutual trust of the certificate that running Pods use and the next one."""

from pathlib import Path

import pytest

from tests.certificates import Authority
from valkeyctl.dataplane.connection.tls import Certificates
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.operations.preflight.tls import trust_problem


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
