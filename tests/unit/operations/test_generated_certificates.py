"""The generated CA and its certificates, from the inputs of a component to the Secrets."""

import ssl
import subprocess
import sys
from dataclasses import dataclass, replace
from itertools import count, pairwise, product, starmap
from typing import Any
from unittest.mock import Mock

import pytest
from cryptography import x509

from tests.unit.components.recording import declare_once
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import change
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.connection.tls import Certificates, validity_periods, verify_certificates
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import ExternalAddress
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.labels import SHARD_LABEL, instance_labels
from valkeyctl.kube.secrets import read_certificates
from valkeyctl.operations.check import conflicts
from valkeyctl.operations.check.network import client_auth
from valkeyctl.operations.inputs.props import parse_inputs
from valkeyctl.operations.report.preflight import describe_changes
from valkeyctl.operations.steps.certificates import issuer as issuer_module
from valkeyctl.operations.steps.certificates.issuer import Issuer, cover_load_balancers, describe_uncovered
from valkeyctl.operations.steps.certificates.loading import CertificateUsers
from valkeyctl.operations.steps.certificates.store import SecretStore

SECRETS = "/api/v1/namespaces/valkey/secrets"
CA, TLS = "sessions-generated-ca", "sessions-generated-tls"
APP = {"name": "app", "certificate": True, "connectionSecret": {}}
LOGIN = {"mode": "optional", "certificateUser": "CN"}
POD = {
    "metadata": {"labels": instance_labels("sessions", "replica") | {SHARD_LABEL: "0"}},
    "spec": {"volumes": [{"name": "tls", "secret": {"secretName": TLS}}]},
    "status": {"phase": "Running"},
}


class KilledError(Exception):
    """The end of an update in the middle of its work."""


@dataclass
class World:
    """A fake API server, and the contents of the certificate Secret at each moment when all Pods had loaded it."""

    fake: FakeApi
    loaded: list[Certificates]

    def props(self, resource: str = f"GeneratedCertificate {TLS}", *, users: Any = (APP,), **generate: Any) -> Any:
        names = {"dnsNames": generate.pop("dnsNames")} if "dnsNames" in generate else {}
        tls = {"certificate": {"generate": generate, **names}, "clientAuth": LOGIN}
        inputs = declare_once("replica", networking={"tls": tls}, users=list(users))[resource].inputs
        return {**inputs, "kubeconfig": self.fake.kubeconfig, "context": None}

    def issuer(self, props: Any = None, **spec: Any) -> Issuer:
        props = props or self.props(**spec)
        inputs = change({}, props).new
        assert inputs.tls
        assert inputs.tls.generated
        store = SecretStore(inputs.api, "valkey")
        return Issuer(inputs, inputs.tls, inputs.tls.generated, props["labels"], store, Mock())

    def up(self, **spec: Any) -> dict[str, bytes]:
        issuer = self.issuer(**spec)
        issuer.reconcile()
        assert list(issuer.planned_changes()) == []
        return self.data()

    def data(self, name: str = TLS) -> dict[str, bytes]:
        return dict(decode_data(self.fake.objects.get(f"{SECRETS}/{name}")))

    def files(self, name: str = TLS) -> Certificates:
        return Certificates(*(self.data(name)[key].decode() for key in ("ca.crt", "tls.crt", "tls.key")))


@pytest.fixture
def world(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> World:
    world = World(fake, [])
    monkeypatch.setattr(CertificateUsers, "await_loaded", lambda *_: world.loaded.append(world.files()))
    return world


def changed(before: dict[str, bytes], after: dict[str, bytes]) -> set[str]:
    return {key for key in before | after if before.get(key) != after.get(key) and key.endswith(".crt")}


def accept_each_other(one: Certificates, other: Certificates) -> bool:
    pairs = product((one, other), repeat=2)
    return not any(verify_certificates(replace(peer, ca_bundle=own.ca_bundle)).problem for own, peer in pairs)


def test_certificate_has_every_name_and_never_expires(world: World) -> None:
    data = world.up(dnsNames=["*.example.com"])
    pod = "sessions-s0-7.sessions-headless.valkey.svc"
    names = [pod, f"{pod}.cluster.local", "sessions-rw", "sessions-ro.valkey", "sessions.valkey.svc", "a.example.com"]
    check = verify_certificates(world.files(), names)
    assert (check.member_problem, check.strict_problem, check.expires_at) == ("", "", "")
    periods = [period for key in data if key.endswith(".crt") for period in validity_periods(data[key].decode())]
    assert {period.not_after for period in periods} == {ssl.cert_time_to_seconds("Dec 31 23:59:59 9999 GMT")}
    assert world.data(CA)["ca.key"] not in b"".join(data.values())


def test_each_change_replaces_only_the_certificates_that_it_concerns(world: World) -> None:
    first = world.up()
    assert world.up() == first
    assert list(world.issuer(dnsNames=["a.example.com"]).planned_changes()) == [
        "issue a new certificate for the servers, to add a.example.com"
    ]
    assert changed(first, world.up(dnsNames=["a.example.com"])) == {"tls.crt"}
    second = world.up()
    assert changed(second, world.up(users=[])) == {"sessions-connection-app.crt"}
    assert "sessions-connection-app.key" not in world.data()


def test_preview_of_a_rotation_gives_the_deadline_for_client_certificates(world: World) -> None:
    world.up()
    (line,) = world.issuer(rotateCa="a").planned_changes()
    assert line.startswith("rotate the CA and all its certificates, and wait 180 s (`overlapSeconds`) for applications")


def test_preview_names_the_login_by_certificate(world: World) -> None:
    without, locked, by_certificate = (
        world.props("Preflight sessions", users=users) for users in ([], [{"name": "app", "resetpass": True}], [APP])
    )
    assert list(describe_changes(change(without, by_certificate))) == [
        "add user app: login by certificate; rules: none"
    ]
    assert list(describe_changes(change(locked, by_certificate))) == [
        "change user app: no valid password (resetpass) -> login by certificate"
    ]


def test_tokens_rotate_once_and_a_revert_repeats_nothing(world: World) -> None:
    first = world.up(rotate="a", rotateCa="a")
    second = world.up(rotate="b", rotateCa="a")
    assert changed(first, second) == {"tls.crt", "sessions-connection.crt", "sessions-connection-app.crt"}
    third = world.up(rotate="b", rotateCa="b")
    assert changed(second, third) == {"ca.crt", *changed(first, second)}
    assert world.up(rotate="a", rotateCa="a") == world.up() == third


def test_rotation_of_the_ca_resumes_after_any_write(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.up()
    write = SecretStore.write
    for allowed in range(1, 6):
        start, writes = world.files(), count(1)

        def write_and_die(*arguments: Any, writes: Any = writes, allowed: int = allowed) -> Any:
            written = write(*arguments)
            assert accept_each_other(world.loaded[-1], world.files())
            if next(writes) == allowed:
                raise KilledError
            return written

        monkeypatch.setattr(SecretStore, "write", write_and_die)
        with pytest.raises(KilledError):
            world.issuer(rotateCa=f"token-{allowed}").reconcile()
        chosen = world.data(CA)["ca.crt"].decode()
        world.up(rotateCa=f"token-{allowed}")
        end = world.files()
        assert end.ca_bundle != start.ca_bundle
        assert chosen in (start.ca_bundle, end.ca_bundle)
        assert verify_certificates(replace(start, ca_bundle=end.ca_bundle)).problem
        assert not verify_certificates(replace(end, ca_bundle=start.ca_bundle)).problem


def test_lost_ca_is_trusted_everywhere_before_it_signs(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.up()
    world.fake.put("/api/v1/namespaces/valkey/pods/sessions-s0-0", POD)
    world.fake.remove(f"{SECRETS}/{CA}")
    waits: list[float] = []

    def wait(_description: str, seconds: float, *_: object) -> Mock:
        waits.append(seconds)
        world.loaded.append(world.files())
        return Mock()

    monkeypatch.setattr(issuer_module, "Poll", wait)
    assert "lost CA" in next(world.issuer().planned_changes())
    world.up(overlapSeconds=7)
    assert waits == [180, 7]
    assert all(starmap(accept_each_other, pairwise(world.loaded)))
    assert not accept_each_other(world.loaded[0], world.loaded[-1])


@pytest.mark.parametrize("key", ["ca.crt", "tls.key", "sessions-connection-app.crt", "issued.json"])
def test_damaged_secret_is_repaired(world: World, key: str) -> None:
    data = world.up()
    issuer = world.issuer()
    issuer.store.write(TLS, issuer.store.find(TLS), {**data, key: b"\xff"})
    assert list(issuer.planned_changes())
    assert world.up()["ca.crt"] == data["ca.crt"]


def test_error_for_a_deleted_secret_names_the_update_that_restores_it(world: World) -> None:
    api = world.issuer().store.api
    for name, remedy in ((TLS, "Run `pulumi up` without other changes"), ("sessions-tls", "Create the Secret")):
        with pytest.raises(SecretMissingError, match=remedy):
            read_certificates(api, "valkey", name)


def test_addresses_of_load_balancers_are_added_and_survive_a_rotation(world: World) -> None:
    def hosts() -> set[str]:
        extensions = x509.load_pem_x509_certificate(world.data()["tls.crt"]).extensions
        return {str(name.value) for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value}

    world.up()
    internal, api = hosts(), world.issuer().store.api
    desired = parse_inputs(world.props("PrimaryAssignment sessions"))
    balancers = {"rw": ExternalAddress(ips=("2001:db8::1",), port=1), "ro": ExternalAddress(hostname="lb.test", port=1)}
    exposed = replace(desired, external=balancers)
    assert describe_uncovered(exposed, api)
    cover_load_balancers(exposed, api, Mock())
    world.up(rotateCa="a")
    assert (hosts() - internal, describe_uncovered(exposed, api)) == ({"2001:db8::1", "lb.test"}, [])
    cover_load_balancers(desired, api, Mock())
    assert hosts() == internal


def test_instance_has_the_ca_of_shared_sentinels(world: World) -> None:
    world.up()
    props = world.props(users=[])
    props["tls"] |= {"secretName": "carts-generated-tls"}
    props["tls"]["generated"] |= {"shared_sentinels": "sessions-sentinel"}
    carts = world.issuer({**props, "instance": "carts"})
    with pytest.raises(SecretMissingError, match="have no generated certificate"):
        carts.reconcile()
    labels = {"app.kubernetes.io/name": "valkey-sentinel", "app.kubernetes.io/instance": "sessions-sentinel"}
    workload = {"metadata": {"labels": labels}, "spec": {"template": POD}}
    world.fake.put("/apis/apps/v1/namespaces/valkey/statefulsets/sessions-sentinel", workload)
    carts.reconcile()
    world.up(rotateCa="a")
    assert accept_each_other(world.files(), world.files("carts-generated-tls"))
    assert (list(carts.planned_changes()), world.data("carts-generated-ca")) == ([], {})

    world.fake.put("/api/v1/namespaces/valkey/pods/sessions-s0-0", POD)
    client_auth.refuse_ca_change(change({}, world.props("Preflight sessions")))
    world.fake.objects[f"{SECRETS}/{TLS}"]["metadata"]["labels"]["valkeyctl/ca"] = "orders"
    with pytest.raises(ChangeRefusedError, match="from the CA of orders to that of sessions"):
        client_auth.refuse_ca_change(change({}, world.props("Preflight sessions")))


def test_name_of_a_certificate_gets_a_password_only_with_a_new_ca(world: World) -> None:
    def check(**spec: Any) -> None:
        client_auth.refuse_valid_certificates(change({}, world.props("Preflight sessions", **spec)))

    world.up()
    world.up(users=[])
    with pytest.raises(ChangeRefusedError, match="would still log in as user app"):
        check(users=[{"name": "app"}])
    check()
    check(users=[{"name": "app"}], rotateCa="a")
    world.up(users=[{"name": "app"}], rotateCa="a")
    check(users=[{"name": "app"}], rotateCa="a")


def test_switch_to_or_from_a_generated_certificate_needs_a_downtime(world: World) -> None:
    generated = change({}, world.props("Preflight sessions")).new
    assert generated.tls
    provided = replace(generated, tls=replace(generated.tls, secret_name="own", generated=None))  # noqa: S106 - a name
    other_pod = {**POD, "spec": {"volumes": [{"name": "tls", "secret": {"secretName": "own"}}]}}
    assert conflicts.find_conflict(generated, conflicts.ExistingPods([POD])) is None
    assert conflicts.find_conflict(generated, conflicts.ExistingPods([other_pod]))
    assert conflicts.find_conflict(provided, conflicts.ExistingPods([POD]))


def test_client_ca_must_exist_and_be_usable(world: World) -> None:
    props = world.props("Preflight sessions")
    props["tls"]["client_cas"] = [{"kind": "ConfigMap", "name": "spire", "key": "ca.crt"}]
    path = "/api/v1/namespaces/valkey/configmaps/spire"
    with pytest.raises(SecretMissingError, match="no ConfigMap 'spire'"):
        client_auth.check_client_cas(change({}, props))
    pem = world.up()["ca.crt"].decode()
    lines = pem.splitlines()
    damaged = {'{"keys": []}': "no PEM", "\n".join(lines[:3] + lines[4:]): "malformed", pem * 200: "larger than 64 KiB"}
    for text, cause in damaged.items():
        world.fake.put(path, {"data": {"ca.crt": text}})
        with pytest.raises(ChangeRefusedError) as refused:
            client_auth.check_client_cas(change({}, props))
        assert cause in refused.value.cause
    world.fake.put(path, {"data": {"ca.crt": pem}})
    client_auth.check_client_cas(change({}, props))


def test_cryptography_is_imported_only_to_sign() -> None:
    code = "import sys, valkeyctl.providers.certificate; print('cryptography.x509' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "False"
