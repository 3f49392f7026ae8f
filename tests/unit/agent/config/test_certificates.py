"""Tests of reloading changed TLS files into the server, and of reading a mounted Secret consistently."""

from __future__ import annotations

import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from valkeyctl.agent.config.live import ConfigSetError
from valkeyctl.agent.config.sync import CertificateReloader
from valkeyctl.agent.files import MountChangedError, read_consistent
from valkeyctl.agent.server.client import ServerConnection


class FakeTlsServer:
    """A RESP server whose `CONFIG SET` loads all the given TLS files, or none if they do not match."""

    def __init__(self, files: dict[str, Path]) -> None:
        self.files, self.loaded = files, {name: path.read_text() for name, path in files.items()}
        self.loads = 0
        self.at_load: Callable[[], object] = lambda: None
        self._listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._serve, daemon=True).start()

    def link(self) -> ServerConnection:
        return ServerConnection("127.0.0.1", self._listener.getsockname()[1], 5)

    def close(self) -> None:
        self._listener.close()

    def _serve(self) -> None:
        connection, _ = self._listener.accept()
        with connection, connection.makefile("rwb") as stream:
            while head := stream.readline():
                args: list[str] = []
                for _ in range(int(head[1:])):
                    length = int(stream.readline()[1:])
                    args.append(stream.read(length + 2)[:-2].decode())
                stream.write(self._answer(args))
                stream.flush()

    def _answer(self, args: list[str]) -> bytes:
        if args[1] == "GET":
            parts = [
                *(part for name, path in self.files.items() for part in (name, str(path))),
                "tls-dh-params-file",
                "",
            ]
            return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p.encode()) for p in parts)
        self.loads += 1
        self.at_load()
        self.at_load = lambda: None
        found = {name: Path(path).read_text() for name, path in zip(args[2::2], args[3::2], strict=True)}
        if len({text.split()[0] for text in found.values()}) > 1:
            return b"-ERR CONFIG SET failed - Unable to update TLS configuration. Check server logs.\r\n"
        self.loaded = found
        return b"+OK\r\n"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[FakeTlsServer]:
    files = {"tls-cert-file": tmp_path / "tls.crt", "tls-key-file": tmp_path / "tls.key"}
    for path in files.values():
        path.write_text("first pair")
    made = FakeTlsServer(files)
    yield made
    made.close()


def poll(certificates: CertificateReloader, link: ServerConnection, count: int) -> list[bool]:
    """Call `reload_if_changed` `count` times and return the results."""
    return [certificates.reload_if_changed(link) for _ in range(count)]


def test_unchanged_files_are_loaded_once(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        assert poll(certificates, link, 4) == [False] * 4, "the initial load is not reported as a change"
    assert server.loads == 1


def test_files_changed_before_first_poll_are_loaded(server: FakeTlsServer) -> None:
    """The files can change while the agent is down, or between the server's start and the first poll."""
    for path in server.files.values():
        path.write_text("second pair")
    with server.link() as link:
        poll(CertificateReloader(), link, 2)
    assert set(server.loaded.values()) == {"second pair"}


def test_renewed_files_are_loaded_once_stable(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        for path in server.files.values():
            path.write_text("second pair")
        assert poll(certificates, link, 4) == [False, True, False, False]
    assert (server.loads, set(server.loaded.values())) == (2, {"second pair"})


def test_half_written_pair_is_not_loaded_until_complete(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        server.files["tls-cert-file"].write_text("second pair")
        assert certificates.reload_if_changed(link) is False
        server.files["tls-key-file"].write_text("second pair")
        assert poll(certificates, link, 2) == [False, True]
    assert (server.loads, set(server.loaded.values())) == (2, {"second pair"})


def test_mismatched_pair_is_rejected_once_and_retried_on_change(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        server.files["tls-cert-file"].write_text("second pair")
        certificates.reload_if_changed(link)
        with pytest.raises(ConfigSetError, match="Unable to update TLS configuration"):
            certificates.reload_if_changed(link)
        assert poll(certificates, link, 2) == [False, False]
        assert set(server.loaded.values()) == {"first pair"}
        server.files["tls-key-file"].write_text("second pair")
        assert poll(certificates, link, 2) == [False, True]
    assert (server.loads, set(server.loaded.values())) == (3, {"second pair"})


def test_briefly_missing_file_is_not_a_change(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        server.files["tls-cert-file"].unlink()
        assert poll(certificates, link, 3) == [False, False, False]
        server.files["tls-cert-file"].write_text("first pair")
        assert poll(certificates, link, 3) == [False, False, False]
    assert server.loads == 1


def test_file_recreated_with_new_content_is_loaded(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        server.files["tls-cert-file"].unlink()
        poll(certificates, link, 2)
        for path in server.files.values():
            path.write_text("second pair")
        assert poll(certificates, link, 2) == [False, True]
    assert set(server.loaded.values()) == {"second pair"}


def test_files_swapped_during_load_are_loaded_again(server: FakeTlsServer) -> None:
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        for path in server.files.values():
            path.write_text("second pair")
        certificates.reload_if_changed(link)
        # The server reads a mismatched certificate and key. The rejection is transient and must not raise.
        server.at_load = lambda: server.files["tls-cert-file"].write_text("third pair")
        assert certificates.reload_if_changed(link) is False
        server.files["tls-key-file"].write_text("third pair")
        assert poll(certificates, link, 2) == [False, True]
    assert set(server.loaded.values()) == {"third pair"}


def test_unreadable_file_does_not_block_renewal_of_others(server: FakeTlsServer, tmp_path: Path) -> None:
    """For example, a CA file that exists only in the server's image."""
    elsewhere = tmp_path / "elsewhere.crt"
    server.files["tls-ca-cert-file"] = elsewhere
    certificates = CertificateReloader()
    with server.link() as link:
        poll(certificates, link, 2)
        for name in ("tls-cert-file", "tls-key-file"):
            server.files[name].write_text("second pair")
        assert poll(certificates, link, 2) == [False, True]
    assert set(server.loaded.values()) == {"second pair"}


class Volume:
    """A mounted Secret: `write` swaps all files at once by a symbolic link, as the kubelet does."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.writes = folder, 0

    def write(self, text: str) -> None:
        self.writes += 1
        new = self.folder / f"..{self.writes}"
        new.mkdir()
        for name in ("tls.crt", "tls.key"):
            (new / name).write_text(f"{text} {self.writes}")
        former = (self.folder / "..data").resolve()
        (self.folder / "..data_tmp").symlink_to(new.name)
        (self.folder / "..data_tmp").rename(self.folder / "..data")
        if self.writes > 1:
            shutil.rmtree(former)


def test_read_consistent_never_mixes_secret_versions(tmp_path: Path) -> None:
    """One thread reads while another swaps the volume continuously."""
    volume = Volume(tmp_path)
    volume.write("pair")
    files = [tmp_path / "..data" / name for name in ("tls.crt", "tls.key")]
    stopping = threading.Event()

    def swap() -> None:
        while not stopping.is_set() and volume.writes < 3000:
            volume.write("pair")

    swapping = threading.Thread(target=swap)
    swapping.start()
    try:
        for _ in range(200):
            found = read_consistent(files, timeout_s=10.0)
            assert len(set(found.values())) == 1, found
    finally:
        stopping.set()
        swapping.join()


def test_read_consistent_detects_swap_between_two_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    volume = Volume(tmp_path)
    volume.write("pair")
    files = [tmp_path / "..data" / name for name in ("tls.crt", "tls.key")]
    read, swaps = Path.read_bytes, [1]

    def read_and_swap(path: Path) -> bytes:
        found = read(path)
        if swaps:
            swaps.pop()
            volume.write("pair")
        return found

    monkeypatch.setattr(Path, "read_bytes", read_and_swap)
    assert set(read_consistent(files).values()) == {b"pair 2"}
    swaps.append(1)
    with pytest.raises(MountChangedError):
        read_consistent(files, timeout_s=0.0)


def test_read_consistent_reports_missing_file(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as raised:
        read_consistent([tmp_path / "tls.key"])
    assert raised.value.filename == str(tmp_path / "tls.key")
