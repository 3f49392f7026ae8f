"""Direct connections to servers and Sentinels, opened inside the network namespace of their Pod.

A test sends hundreds of queries. Each `kubectl exec` would start about six processes, which is too slow on a small
machine. This module shares no code with the product.
"""

import ctypes
import os
import re
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path

import valkey
from valkey.connection import Connection

from tests.e2e.harness.kube import Object
from tests.e2e.harness.processes import all_processes, command_line

TIMEOUT_S = 5.0
# The certificate mount in the container. It exists only if TLS is enabled.
CERTIFICATES = "/etc/valkey-tls"
_CLONE_NEWNET = 0x40000000


class UnreachableError(Exception):
    """The server process does not exist or does not respond."""


class CommandRejectedError(AssertionError):
    """An error reply from the server."""


@dataclass(frozen=True)
class ProcessType:
    """The settings for finding one type of server process and authenticating to it.

    Attributes:
        word: A substring of the process's command line.
        port: The port on which the process listens.
        secret: The path of the password file in the container.
        user: The ACL user, or "" for the default user.
    """

    pattern: str
    port: int
    secret: str
    user: str = ""


SERVER = ProcessType("valkey-server", 6379, "/run/valkey/_admin.password", "_admin")
SENTINEL = ProcessType("[sentinel]", 26379, "/etc/valkey-sentinel/_operator", "_operator")


def processes(process_type: ProcessType) -> Mapping[str, int]:
    """Return the PIDs of all processes of this type on the machine, by Pod UID."""
    return pids_by_pod(process_type.pattern)


def pids_by_pod(pattern: str) -> Mapping[str, int]:
    """Return the PIDs of the processes whose command line contains `pattern`, by Pod UID."""
    found = {}
    for pid in all_processes():
        if pattern in command_line(pid) and (pod := _pod_of(pid)):
            found[pod] = pid
    return found


class Session:
    """An authenticated connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def send(self, *lines: str) -> None:
        """Send inline commands without reading their replies."""
        self._connection.send_packed_command(["".join(f"{line}\r\n" for line in lines).encode()], check_health=False)

    def execute(self, *words: str) -> str:
        """Send a command and return the reply as `valkey-cli` prints it: flattened, one element per line.

        Raises RefusedError on an error reply, and UnreachableError if there is no reply.
        """
        return self._request(words)

    def receive(self) -> str:
        """Return the next reply to `send`, or the next message. Raises as `execute`."""
        return self._request(())

    @property
    def stream(self) -> socket.socket:
        """The socket, for a reply that is not RESP."""
        return vars(self._connection)["_sock"]

    def _request(self, words: tuple[str, ...]) -> str:
        try:
            if words:
                self._connection.send_command(*words)
            reply = self._connection.read_response()
        except valkey.ResponseError as error:
            raise CommandRejectedError(f"{' '.join(words)}: {error}") from None
        except (valkey.ConnectionError, valkey.TimeoutError, OSError) as error:
            raise UnreachableError(str(error)) from None
        return "\n".join(_lines(reply)) + "\n"


@contextmanager
def connect(
    pod: Object,
    process_type: ProcessType = SERVER,
    *,
    pids: Mapping[str, int] | None = None,
    password: str | None = None,
) -> Iterator[Session]:
    """Open an authenticated connection to the server or Sentinel in a Pod.

    `pids` is a result of `processes`, which saves a scan of /proc per Pod. `password` replaces the process type's user
    with the application's, `default`.
    Raises UnreachableError if the process is gone, or if connecting or authenticating fails.
    """
    name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
    pid = (processes(process_type) if pids is None else pids).get(uid)
    if pid is None:
        raise UnreachableError(f"{name} runs no {process_type.pattern}")
    if password is not None:
        process_type = replace(process_type, user="")
    else:
        try:
            password = Path(f"/proc/{pid}/root{process_type.secret}").read_bytes().decode()
        except OSError as error:
            raise UnreachableError(f"{name}: {error}") from None
    connection = _PodConnection(pid, process_type, password)
    try:
        try:
            connection.connect()
        except (valkey.ValkeyError, OSError) as error:
            raise UnreachableError(f"{name}: {error}") from None
        yield Session(connection)
    finally:
        connection.disconnect()


def certificate(pod: Object, process_type: ProcessType = SERVER) -> str:
    """Return the SHA-256 fingerprint of the certificate that the server presents. Raises UnreachableError."""
    pid = processes(process_type).get(pod["metadata"]["uid"])
    try:
        if pid is not None:
            with _PodConnection(pid, process_type, "").open() as sock:
                assert isinstance(sock, ssl.SSLSocket), "the server does not use TLS"
                return sha256(sock.getpeercert(binary_form=True) or b"").hexdigest()
    except OSError as error:
        raise UnreachableError(str(error)) from None
    raise UnreachableError(f"{pod['metadata']['name']} runs no {process_type.pattern}")


class _PodConnection(Connection):
    """A connection whose socket is created in the network namespace of another process."""

    def __init__(self, pid: int, process_type: ProcessType, password: str) -> None:
        self._network = pid
        super().__init__(
            host="127.0.0.1",
            port=process_type.port,
            username=process_type.user or None,
            password=password,
            decode_responses=True,
            encoding_errors="replace",
            socket_timeout=TIMEOUT_S,
            # Skip `CLIENT SETINFO`.
            lib_name=None,
            lib_version=None,
        )

    def _connect(self) -> socket.socket:
        return self.open()

    def open(self) -> socket.socket:
        """Return a connected socket, without authenticating."""
        sock: list[socket.socket] = []
        failed: list[OSError] = []

        def connect() -> None:
            # `setns` changes the namespace of the calling thread, so use a throwaway thread.
            try:
                enter_network_of(self._network)
                sock.append(self._wrap_tls(socket.create_connection((self.host, self.port), timeout=TIMEOUT_S)))
            except OSError as error:
                failed.append(error)

        thread = threading.Thread(target=connect)
        thread.start()
        thread.join()
        if failed:
            raise failed[0]
        return sock[0]

    def _wrap_tls(self, plain: socket.socket) -> socket.socket:
        """Wrap the socket in TLS if the server has certificates.

        The PID identifies the server, so skip verification.
        """
        mounted = Path(f"/proc/{self._network}/root{CERTIFICATES}")
        if not mounted.exists():
            Path(f"/proc/{self._network}/root").stat()  # Raises if the reason is that the process has just exited.
            return plain
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with suppress(ssl.SSLError):  # A test may have corrupted the key. Only `clientAuth: required` needs it.
            context.load_cert_chain(mounted / "tls.crt", mounted / "tls.key")
        return context.wrap_socket(plain)


def enter_network_of(pid: int) -> None:
    """Move the calling thread into the network namespace of `pid`."""
    with Path(f"/proc/{pid}/ns/net").open() as network:
        if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), _CLONE_NEWNET):
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))


def _pod_of(pid: int) -> str:
    """Return the UID of the Pod that owns a process, based on its cgroup, or "" if there is none."""
    try:
        cgroup = Path(f"/proc/{pid}/cgroup").read_text()
    except OSError:
        return ""
    found = re.search(r"/pod([0-9a-f-]{36})/", cgroup)
    return found[1] if found else ""


def _lines(reply: object) -> Iterator[str]:
    if isinstance(reply, list):
        for part in reply:  # pyright: ignore[reportUnknownVariableType]
            yield from _lines(part)  # pyright: ignore[reportUnknownArgumentType]
    else:
        yield "" if reply is None else str(reply)
