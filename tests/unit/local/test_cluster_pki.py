"""Creation of the cluster CA and the component certificates."""

import stat
from pathlib import Path

import pytest
from cryptography import x509

from dev.local.cluster import pki
from dev.local.cluster.api import Api, ApiError
from dev.local.cluster.layout import Layout

API_ADDRESS = "198.18.4.10"


@pytest.fixture
def layout(tmp_path: Path) -> Layout:
    layout = Layout(tmp_path / "state")
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    return layout


def _certificate(layout: Layout, name: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((layout.pki / f"{name}.crt").read_bytes())


def test_only_admin_identities_are_in_system_masters(layout: Layout) -> None:
    masters = {identity.file for identity in pki.identities(layout, API_ADDRESS) if "system:masters" in identity.groups}
    assert masters == {"admin", "apiserver-kubelet-client"}


def test_keys_are_readable_only_by_their_owner(layout: Layout) -> None:
    keys = sorted(layout.pki.glob("*.key"))
    assert len(keys) > 10
    assert {stat.S_IMODE(path.stat().st_mode) for path in keys} == {0o600}
    assert stat.S_IMODE(layout.pki.stat().st_mode) == 0o700


def test_empty_ca_file_regenerates_the_whole_pki(layout: Layout) -> None:
    (layout.pki / "ca.crt").write_bytes(b"")
    # `up` and `down` run the health checks first, so an empty CA file must raise ApiError, which they handle.
    with pytest.raises(ApiError):
        Api(API_ADDRESS, layout.pki).get("/readyz")
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    for identity in pki.identities(layout, API_ADDRESS):
        _certificate(layout, identity.file).verify_directly_issued_by(_certificate(layout, "ca"))
