"""Tests of reloading changed TLS files into the server."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.unit.agent.fakes import FakeConnection
from valkeyctl.agent.config.certificates import CertificateReloader
from valkeyctl.agent.config.live import ConfigSetError
from valkeyctl.dataplane.connection.wire import Command, RawErrorReply, Reply

HOST = "a-s0-0.a-headless.n.svc"


class Server:
    """A server whose `CONFIG SET` loads both TLS files, or neither if they differ. Its CA is only in its image."""

    def __init__(self, folder: Path) -> None:
        self.certificate, self.key, self._ca = (folder / name for name in ("tls.crt", "tls.key", "ca.crt"))
        self.loads: list[str] = []
        self.at_load: Callable[[], object] = lambda: None
        self._reloader = CertificateReloader(HOST)
        self.write("first")

    def write(self, pair: str) -> None:
        for path in (self.certificate, self.key):
            path.write_text(pair)

    def poll(self, count: int) -> list[bool]:
        """Call `reload_if_changed` `count` times and return the results."""
        link: Any = FakeConnection(self._reply)
        return [self._reloader.reload_if_changed(link) for _ in range(count)]

    def _reply(self, command: Command) -> Reply:
        if command[1] == "GET":
            files = ("tls-cert-file", self.certificate, "tls-key-file", self.key, "tls-ca-cert-file", self._ca)
            return [str(word).encode() for word in (*files, "tls-dh-params-file", "")]
        self.at_load()
        if self.certificate.read_text() != self.key.read_text():
            return RawErrorReply("ERR Unable to update TLS configuration")
        self.loads.append(self.key.read_text())
        return b"OK"


@pytest.fixture
def server(tmp_path: Path) -> Server:
    """Return a server that has loaded its files once, because they may have changed since its start."""
    server = Server(tmp_path)
    assert (server.poll(4), server.loads) == ([False] * 4, ["first"])
    return server


def test_only_a_complete_and_stable_change_is_loaded(server: Server) -> None:
    server.certificate.unlink()
    assert server.poll(3) == [False] * 3
    server.write("first")
    assert server.poll(3) == [False] * 3
    server.certificate.write_text("second")
    assert server.poll(1) == [False]
    server.key.write_text("second")
    assert (server.poll(4), server.loads) == ([False, True, False, False], ["first", "second"])


def test_mismatched_pair_is_rejected_once_and_retried_on_change(server: Server) -> None:
    server.certificate.write_text("second")
    with pytest.raises(ConfigSetError, match="Unable to update TLS configuration"):
        server.poll(2)
    assert server.poll(2) == [False, False]
    server.key.write_text("second")
    assert (server.poll(2), server.loads) == ([False, True], ["first", "second"])


def test_files_swapped_during_load_are_loaded_again_without_an_error(server: Server) -> None:
    server.write("second")
    server.at_load = lambda: server.certificate.write_text("third")
    assert server.poll(2) == [False, False]
    server.key.write_text("third")
    assert (server.poll(2), server.loads) == ([False, True], ["first", "third"])


class TrustingServer(Server):
    """A server with real certificates, which loads any files, as Valkey does with a matching pair."""

    def mount(self, secret: dict[str, str]) -> None:
        for name, text in secret.items():
            self.certificate.with_name(name).write_text(text)

    def _reply(self, command: Command) -> Reply:
        if command[1] == "GET":
            return super()._reply(command)
        self.loads.append(self.certificate.read_text())
        return b"OK"


@pytest.mark.parametrize(
    ("name", "options", "problem"),
    [
        (HOST, {"server_only": True}, "does not allow client authentication"),
        (HOST, {"hours": -0.5}, "has expired"),
        (HOST, {"age_hours": -1}, "not yet valid"),
        ("other", {}, f"does not cover {HOST}"),
    ],
)
def test_unusable_renewal_is_reported_once_and_not_loaded(
    tmp_path: Path, name: str, options: dict[str, Any], problem: str
) -> None:
    server, authority = TrustingServer(tmp_path), Authority(tmp_path / "authority")
    first, corrected = authority.secret(HOST), authority.secret(HOST)
    server.mount(first)
    server.poll(2)
    server.mount(authority.secret(name, **options))
    with pytest.raises(ConfigSetError, match=problem):
        server.poll(2)
    assert server.poll(2) == [False, False]
    server.mount(corrected)
    assert (server.poll(2), server.loads) == ([False, True], [first["tls.crt"], corrected["tls.crt"]])
