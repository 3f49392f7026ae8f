"""Tests of the preflight checks that refuse a TLS or CA change that would disconnect running servers."""

from pathlib import Path

import pytest

from tests.certificates import Authority
from valkeyctl.dataplane.connection.tls import Certificates
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.preflight.tls import PodGroup, refuse_tls_toggle, refuse_untrusted_ca


@pytest.mark.parametrize(
    ("current", "secret", "message"),
    [({""}, "a", "cannot enable TLS"), ({"a"}, "", "cannot disable TLS"), ({"", "a"}, "a", "cannot enable TLS")],
)
def test_tls_toggle_is_refused_while_servers_run(current: set[str], secret: str, message: str) -> None:
    with pytest.raises(ChangeRefusedError, match=message) as raised:
        refuse_tls_toggle(current, secret, PodGroup.SERVERS)
    assert "`paused: true` first" in str(raised.value)


@pytest.mark.parametrize(("current", "secret"), [(set(), "a"), (set(), ""), ({""}, ""), ({"a"}, "a"), ({"a"}, "b")])
def test_tls_is_accepted_if_mode_is_unchanged_or_no_pods_run(current: set[str], secret: str) -> None:
    refuse_tls_toggle(current, secret, PodGroup.SERVERS)


def test_new_ca_is_refused_until_both_cas_are_trusted(tmp_path: Path) -> None:
    one, other = Authority(tmp_path / "one"), Authority(tmp_path / "other")
    ours, reissued, theirs = (Certificates(*issuer.secret("a").values()) for issuer in (one, one, other))
    refuse_untrusted_ca(ours, reissued, "a")
    with pytest.raises(ChangeRefusedError, match="do not trust each other: unable to get local issuer certificate"):
        refuse_untrusted_ca(ours, theirs, "a")
    both = ours.ca_bundle + theirs.ca_bundle
    refuse_untrusted_ca(
        Certificates(both, ours.certificate, ours.key), Certificates(both, theirs.certificate, theirs.key), "a"
    )


def test_invalid_certificate_is_not_reported_as_untrusted_ca(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    valid, reissued, expired = (authority.secret("a", hours=hours) for hours in (24, 24, -0.5))
    with pytest.raises(
        ChangeRefusedError, match="Secret 'a', which is no longer usable: certificate has expired"
    ) as raised:
        refuse_untrusted_ca(Certificates(*expired.values()), Certificates(*valid.values()), "a")
    assert "Renew the certificate in that Secret first" in str(raised.value)
    # Another check validates the new certificate, including its host names.
    for invalid in (expired, {**valid, "tls.key": reissued["tls.key"]}):
        refuse_untrusted_ca(Certificates(*valid.values()), Certificates(*invalid.values()), "a")
