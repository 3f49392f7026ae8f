"""TLS verification against the Pod's DNS name, regardless of the address that is dialed."""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.dataplane.servers import new_address
from tests.support.certificates import Authority
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.connection.tls import Certificates
from valkeyctl.dataplane.model import Endpoint, Member

pytestmark = pytest.mark.core

PORT = 7579
NAME = "t-s0-0.t-headless.test.svc"


@contextmanager
def listening(context: ssl.SSLContext) -> Iterator[Endpoint]:
    """Run a TLS listener that replies `+OK` to every command."""
    address = new_address()
    with socket.create_server((address, PORT)) as listener:

        def serve() -> None:
            while True:
                try:
                    connection, _ = listener.accept()
                    with context.wrap_socket(connection, server_side=True) as stream:
                        while stream.recv(65536):
                            stream.sendall(b"+OK\r\n")
                except ssl.SSLError:
                    continue
                except OSError:
                    return

        threading.Thread(target=serve, daemon=True).start()
        yield Endpoint(Member(0, 0), "t-s0-0", NAME, address, PORT, PORT + 10000)
        listener.shutdown(socket.SHUT_RDWR)


def dialer(authority: Authority) -> DirectDialer:
    return DirectDialer(Credentials("op", "secret", Certificates(*authority.secret("op").values())))


def test_mutual_tls_succeeds_if_certificate_has_pod_name(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    server = authority.server(NAME)
    server.load_verify_locations(authority.ca)
    server.verify_mode = ssl.CERT_REQUIRED
    with listening(server) as endpoint:
        client = dialer(authority).dial(endpoint, 5)
        assert client.execute(("PING",)) == [b"OK"]
        client.close()


@pytest.mark.parametrize("name", ["t-s0-1.t-headless.test.svc", "somebody.else"])
def test_certificate_with_other_name_is_rejected(tmp_path: Path, name: str) -> None:
    authority = Authority(tmp_path)
    with (
        listening(authority.server(name)) as endpoint,
        pytest.raises(errors.ConnectFailedError, match=r"TLS failed: .*CERTIFICATE_VERIFY_FAILED"),
    ):
        dialer(authority).dial(endpoint, 5)


def test_certificate_from_unknown_ca_is_rejected(tmp_path: Path) -> None:
    with (
        listening(Authority(tmp_path / "one").server(NAME)) as endpoint,
        pytest.raises(errors.ConnectFailedError, match="Check that the server has TLS enabled"),
    ):
        dialer(Authority(tmp_path / "other")).dial(endpoint, 5)
