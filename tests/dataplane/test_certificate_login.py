"""As whom a real server logs in the holder of a certificate, also if a client's CA signs any name."""

import socket
import ssl
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import NEWEST, new_address
from tests.dataplane.tls_server import HOST, TlsServer, tls_server
from tests.support.certificates import Authority
from tests.support.logins import NOBODY, REJECTED, wrap
from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config.trust import TRUSTED_FILE, write_trusted_cas
from valkeyctl.dataplane.auth.acl import DEFAULT, INSTANCE_USERS, SENTINEL

pytestmark = pytest.mark.core

WEB = "spiffe://example.org/ns/shop/sa/web"
ALLOWED = {"commands": {"allow": ["acl|whoami"]}, "connectionSecret": {}}
#: Login by URI needs Valkey 9.1, also when the other tests run on 9.0.
URI_VERSION = max(NEWEST, "9.1")


def spec(user: str, **client_auth: Any) -> dict[str, Any]:
    tls = {"certificate": {"generate": True}, "clientAuth": {"mode": "optional", **client_auth}}
    users = [{"name": user, "certificate": True, **ALLOWED}, {"name": "worker", **ALLOWED}]
    return {"networking": {"tls": tls}, "users": users}


class Site:
    """A cluster node that logs in by URI, and trusts CAs of three kinds for clients."""

    def __init__(self, folder: Path) -> None:
        self.root = Authority(folder / "root")
        self.constrained = Authority(folder / "constrained", permitted_uri_host="example.org")
        self.intermediate = Authority(folder / "intermediate", parent=Authority(folder / "unlisted"))
        self.bundles = (f"# A comment\n{self.root.pem}{self.constrained.pem}", self.intermediate.pem, "no certificate")
        self.server: TlsServer


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("uri")
    site = Site(folder)
    sources = [{"secretName": f"ca-{index}"} for index in range(len(site.bundles))]
    instance = {**spec(WEB, certificateUser="URI", ca=sources), "architecture": "cluster"}
    with tls_server(folder, URI_VERSION, instance, client_cas=site.bundles) as site.server:
        yield site


def test_generated_certificates_log_in_only_their_own_user(tmp_path: Path) -> None:
    with tls_server(tmp_path, NEWEST, spec("app", certificateUser="CN")) as server:
        assert server.user(server.files("sessions-connection-app")) == "app"
        assert server.user(server.files("sessions-connection-worker")) == NOBODY
        assert server.user(server.files("sessions-connection")) == NOBODY
        assert server.user({name: server.data[name].decode() for name in ("tls.crt", "tls.key")}) == NOBODY
        assert server.user({}) == NOBODY
        assert server.user(Authority(tmp_path / "foreign").secret("app")) == REJECTED


def test_declared_user_logs_in_by_uri(site: Site) -> None:
    assert site.server.user(site.server.files("sessions-connection-spiffe-example-org-ns-shop-sa-web")) == WEB
    for authority in (site.root, site.constrained, site.intermediate):
        assert site.server.user(authority.secret("web", uri=WEB)) == WEB
        assert site.server.user(authority.secret("other", uri=f"{WEB}-other")) == NOBODY


def test_no_certificate_logs_in_as_a_system_user_or_one_with_a_password(site: Site, tmp_path: Path) -> None:
    below = Authority(tmp_path / "below", parent=site.root)
    for name in (*INSTANCE_USERS, SENTINEL, DEFAULT, "worker"):
        for authority in (site.root, site.constrained, site.intermediate):
            assert site.server.user(authority.secret("any", uri=name)) == REJECTED, name
            assert site.server.user(authority.secret(name)) == NOBODY, name
        # The client may send further CAs, including the original of the restricted one.
        chained = below.secret("any", uri=name)
        assert site.server.user({**chained, "tls.crt": chained["tls.crt"] + chained["ca.crt"]}) == REJECTED, name
    valid = below.secret("web", uri=WEB)
    assert site.server.user({**valid, "tls.crt": valid["tls.crt"] + valid["ca.crt"]}) == WEB


def test_constraints_that_a_ca_already_has_still_apply(site: Site) -> None:
    assert site.server.user(site.constrained.secret("web", uri="spiffe://example.com/web")) == REJECTED


def test_unusable_source_is_reported_and_omitted(site: Site) -> None:
    (problem,) = write_trusted_cas(site.server.environment)
    assert "ca[2]" in problem
    assert "no PEM certificate" in problem


def is_accepted(server: ssl.SSLContext, ca_file: Path) -> bool:
    """Return whether `valkey-cli` accepts a server. It verifies one as a replica does, with OpenSSL."""
    with socket.create_server((new_address(), 0)) as listener:
        host, port = listener.getsockname()
        command = [cli(URI_VERSION), "--tls", "--cacert", ca_file, "-h", host, "-p", str(port), "PING"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as client, listener.accept()[0] as plain:
            try:
                server.wrap_socket(plain, server_side=True).close()
            except ssl.SSLError, ConnectionError:
                return False
            finally:
                client.kill()
            return True


def test_certificate_of_a_clients_ca_is_not_valid_for_a_server(site: Site) -> None:
    assert is_accepted(site.root.server(HOST), site.root.ca)
    assert not is_accepted(site.root.server(HOST), site.server.environment.run / TRUSTED_FILE)


def test_members_accept_each_other_if_the_clients_bundle_has_their_intermediate_ca(tmp_path: Path) -> None:
    root = Authority(tmp_path / "root")
    issuing, other = (Authority(tmp_path / name, parent=root) for name in ("issuing", "other"))
    environment = replace(make_environment(tmp_path), tls=tmp_path / "tls", client_cas=tmp_path / "cas")
    secret = issuing.secret(HOST)
    files = {
        "tls/ca.crt": root.pem,
        "tls/tls.crt": secret["tls.crt"] + issuing.pem,
        "tls/tls.key": secret["tls.key"],
        "cas/0.crt": other.pem + issuing.pem + root.pem,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    member = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    member.load_cert_chain(tmp_path / "tls/tls.crt", tmp_path / "tls/tls.key")
    assert write_trusted_cas(environment) == []
    assert is_accepted(member, environment.run / TRUSTED_FILE)
    assert not is_accepted(other.server(HOST), environment.run / TRUSTED_FILE)


def test_cluster_bus_accepts_a_clients_certificate(site: Site) -> None:
    """This is why a cluster with client certificates needs its NetworkPolicy. If it fails, Valkey has a better way."""
    server = site.server
    with wrap(server.connect(server.environment.bus_port), server.files("sessions-connection"), HOST) as stream:
        stream.settimeout(0.3)
        with pytest.raises(TimeoutError):  # With TLS 1.3, a rejection would arrive now.
            stream.recv(1)
