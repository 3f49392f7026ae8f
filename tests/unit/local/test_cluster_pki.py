"""Creation of the cluster CA and the component certificates."""

import stat
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from local.cluster import kubeconfigs, pki
from local.cluster.api import Api, ApiError
from local.cluster.layout import Layout

API_ADDRESS = "198.18.4.10"


@pytest.fixture
def layout(tmp_path: Path) -> Layout:
    layout = Layout(tmp_path / "state")
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    return layout


def _certificate(layout: Layout, name: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((layout.pki / f"{name}.crt").read_bytes())


def _names(certificate: x509.Certificate) -> tuple[str, set[str]]:
    user = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value
    groups = {str(item.value) for item in certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)}
    return str(user), groups


def test_every_certificate_is_signed_by_the_ca(layout: Layout) -> None:
    ca = _certificate(layout, "ca")
    identities = pki.identities(layout, API_ADDRESS)
    assert len(identities) == len({identity.file for identity in identities}) >= 16
    for identity in identities:
        _certificate(layout, identity.file).verify_directly_issued_by(ca)


def test_kubelet_certificate_identifies_only_its_node(layout: Layout) -> None:
    for node in layout.nodes:
        certificate = _certificate(layout, node.name)
        assert _names(certificate) == (f"system:node:{node.name}", {"system:nodes"})
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert names.get_values_for_type(x509.IPAddress) == [node.address]


def test_only_admin_identities_are_in_system_masters(layout: Layout) -> None:
    masters = {identity.file for identity in pki.identities(layout, API_ADDRESS) if "system:masters" in identity.groups}
    assert masters == {"admin", "apiserver-kubelet-client"}


def test_api_server_certificate_covers_all_its_addresses(layout: Layout) -> None:
    certificate = _certificate(layout, "apiserver")
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {ip_address(API_ADDRESS), ip_address("10.96.0.1"), layout.control_plane_address} <= set(
        names.get_values_for_type(x509.IPAddress)
    )
    assert "kubernetes.default.svc.cluster.local" in names.get_values_for_type(x509.DNSName)


def test_client_certificate_does_not_allow_server_auth(layout: Layout) -> None:
    usage = _certificate(layout, "kube-proxy-node1").extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usage) == [ExtendedKeyUsageOID.CLIENT_AUTH]


def test_keys_are_readable_only_by_their_owner(layout: Layout) -> None:
    keys = sorted(layout.pki.glob("*.key"))
    assert len(keys) > 10
    assert {stat.S_IMODE(path.stat().st_mode) for path in keys} == {0o600}
    assert stat.S_IMODE(layout.pki.stat().st_mode) == 0o700


def test_only_missing_certificates_are_issued(layout: Layout) -> None:
    before = {path.name: path.read_bytes() for path in layout.pki.iterdir()}
    (layout.pki / "admin.crt").unlink()
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    after = {path.name: path.read_bytes() for path in layout.pki.iterdir()}
    assert after.keys() == before.keys()
    assert {name for name in after if after[name] != before[name]} == {"admin.crt", "admin.key"}


def test_reissued_certificate_matches_its_new_key(layout: Layout) -> None:
    # The key is written first, so an interruption can leave a key without a certificate. Both are then regenerated.
    (layout.pki / "coredns.crt").unlink()
    old_key = (layout.pki / "coredns.key").read_bytes()
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    new_key = (layout.pki / "coredns.key").read_bytes()
    assert new_key != old_key
    private = pki.serialization.load_pem_private_key(new_key, password=None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    assert private.public_key() == _certificate(layout, "coredns").public_key()


def test_empty_ca_file_regenerates_the_whole_pki(layout: Layout) -> None:
    (layout.pki / "ca.crt").write_bytes(b"")
    # `up` and `down` run the health checks first, so an empty CA file must raise ApiError, which they handle.
    with pytest.raises(ApiError):
        Api(API_ADDRESS, layout.pki).get("/readyz")
    pki.ensure(layout.pki, pki.identities(layout, API_ADDRESS))
    test_every_certificate_is_signed_by_the_ca(layout)


def test_admin_kubeconfig_is_self_contained(layout: Layout) -> None:
    text = kubeconfigs.for_admin(layout.pki, API_ADDRESS, "some-context")
    assert str(layout.state) not in text
    assert "current-context: some-context" in text
    assert f"https://{API_ADDRESS}:6443" in text
