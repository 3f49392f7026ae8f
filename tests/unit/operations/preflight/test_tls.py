"""TLS comes, goes and changes its authority only where nobody who runs is cut off by it."""

from pathlib import Path

import pytest

from tests.certificates import Authority
from valkeyctl.dataplane.tls import Certificates
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.preflight.tls import PodGroup, refuse_tls_toggle, refuse_untrusted_ca


@pytest.mark.parametrize(
    ("former", "secret", "told"),
    [({""}, "a", "cannot enable TLS"), ({"a"}, "", "cannot disable TLS"), ({"", "a"}, "a", "cannot enable TLS")],
)
def test_servers_that_run_do_not_change_over(former: set[str], secret: str, told: str) -> None:
    with pytest.raises(ChangeRefusedError, match=told) as raised:
        refuse_tls_toggle(former, secret, PodGroup.SERVERS)
    assert "`paused: true` first" in str(raised.value)


@pytest.mark.parametrize(("former", "secret"), [(set(), "a"), (set(), ""), ({""}, ""), ({"a"}, "a"), ({"a"}, "b")])
def test_where_nobody_runs_or_all_do_as_declared_nothing_is_refused(former: set[str], secret: str) -> None:
    refuse_tls_toggle(former, secret, PodGroup.SERVERS)


def test_another_authority_comes_beside_the_former_one_first(tmp_path: Path) -> None:
    one, other = Authority(tmp_path / "one"), Authority(tmp_path / "other")
    ours, again, theirs = (Certificates(*by.secret("a").values()) for by in (one, one, other))
    refuse_untrusted_ca(ours, again, "a")
    with pytest.raises(ChangeRefusedError, match="do not trust each other: unable to get local issuer certificate"):
        refuse_untrusted_ca(ours, theirs, "a")
    both = ours.ca_bundle + theirs.ca_bundle
    refuse_untrusted_ca(
        Certificates(both, ours.certificate, ours.key), Certificates(both, theirs.certificate, theirs.key), "a"
    )


def test_what_is_wrong_with_one_of_the_two_alone_is_no_lack_of_trust(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    fit, again, ended = (authority.secret("a", hours=hours) for hours in (24, 24, -0.5))
    with pytest.raises(
        ChangeRefusedError, match="Secret 'a', which is no longer usable: certificate has expired"
    ) as raised:
        refuse_untrusted_ca(Certificates(*ended.values()), Certificates(*fit.values()), "a")
    assert "Renew the certificate in that Secret first" in str(raised.value)
    # The declared one is judged elsewhere, by its names, too.
    for unfit in (ended, {**fit, "tls.key": again["tls.key"]}):
        refuse_untrusted_ca(Certificates(*fit.values()), Certificates(*unfit.values()), "a")
