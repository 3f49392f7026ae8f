"""Certificates are judged before a Pod is made with them: by OpenSSL itself, and by the names that they speak for."""

import re
from pathlib import Path

import pytest

from tests.certificates import Authority
from valkeyctl.dataplane.tls import CertificateCheck, Certificates, verify_certificates

MEMBERS = ("s-s0-0.s-headless.n.svc", "s-s0-1.s-headless.n.svc")


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


def certificates(secret: dict[str, str], **changes: str) -> Certificates:
    return Certificates(*{**secret, **changes}.values())


@pytest.mark.parametrize("names", [("*.s-headless.n.svc",), ("*.S-Headless.n.svc", "other"), MEMBERS])
def test_these_are_fit(authority: Authority, names: tuple[str, ...]) -> None:
    found = verify_certificates(certificates(authority.secret(*names)), MEMBERS)
    assert found == CertificateCheck()


@pytest.mark.parametrize(
    ("age_days", "days", "soon"),
    [(80, 9, True), (70, 20, False), (0, 7, False), (5, 2, False), (6, 1, True), (0, 1, False)],
)
def test_one_that_should_have_been_renewed_says_when_it_runs_out(
    authority: Authority, age_days: int, days: int, *, soon: bool
) -> None:
    """Also one that is for days only, as some authorities issue them: it is nearly always about to run out."""
    until = verify_certificates(
        certificates(authority.secret("a", hours=24 * days, age_hours=24 * age_days + 1))
    ).expires_at
    assert bool(re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d UTC", until)) == bool(until) == soon


def test_an_authority_that_some_applications_refuse_is_told(tmp_path: Path) -> None:
    """As `openssl req -x509` makes one without more words: Python 3.13 takes none without its key usage."""
    found = verify_certificates(certificates(Authority(tmp_path, with_key_usage=False).secret("a")))
    assert (found.problem, found.strict_problem) == ("", "CA cert does not include key usage extension")


@pytest.mark.parametrize("names", [("*.n.svc",), ("s-headless.n.svc",), ("*.svc", "*.*.n.svc"), ("10.0.0.1",)])
def test_these_speak_for_nobody(authority: Authority, names: tuple[str, ...]) -> None:
    assert verify_certificates(certificates(authority.secret(*names)), MEMBERS).missing_names == MEMBERS


def test_a_list_of_names_may_lack_some(authority: Authority) -> None:
    assert verify_certificates(certificates(authority.secret(MEMBERS[0])), MEMBERS).missing_names == (MEMBERS[1],)


def test_words_beside_certificates_may_be_in_any_language(authority: Authority) -> None:
    good = authority.secret("a")
    assert (
        verify_certificates(certificates(good, **{"ca.crt": f"# Autorité interne\n{good['ca.crt']}"}))
        == CertificateCheck()
    )
    assert verify_certificates(certificates(good, **{"ca.crt": " "})).problem == "the PEM data cannot be parsed"


def test_what_is_wrong_with_others_is_said(authority: Authority, tmp_path: Path) -> None:
    good, another = authority.secret("a"), Authority(tmp_path / "another").secret("a")
    told = {
        "certificate has expired": certificates(authority.secret("a", hours=-0.5)),
        "certificate purpose": certificates(authority.secret("a", server_only=True)),
        "unable to get local issuer": certificates(good, **{"ca.crt": another["ca.crt"]}),
        "the private key does not match the certificate": certificates(good, **{"tls.key": another["tls.key"]}),
        "the PEM data cannot be parsed": certificates(good, **{"tls.crt": "hello"}),
    }
    for why, wrong in told.items():
        assert re.search(why, verify_certificates(wrong).problem), why
    assert verify_certificates(certificates(good, **{"ca.crt": "hello"})).problem == "the PEM data cannot be parsed"
