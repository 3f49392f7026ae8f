"""Port-forwarding to a Pod through the API server, and the Valkey dialer that uses it."""

from __future__ import annotations

import json
import re
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol, cast
from urllib.parse import urlsplit

import valkey

from valkeyctl.dataplane.client import Credentials, Dialer, DirectDialer, client_over
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.errors import KubeconfigError, KubeError

# ----------------------------------------------------------------------------------------------------------------------
# A byte stream to one port of one Pod, through the API server.
#
# Speaks the `v4.channel.k8s.io` subprotocol: each frame begins with its channel, 0 for data and 1 for the kubelet's
# error text, and each channel's first frame repeats the port. The stream looks like a socket to valkey-py, without a
# thread or a socket pair behind it, so that what breaks is raised where it is read.

PROTOCOL = "v4.channel.k8s.io"
_DATA, _ERROR = 0, 1
_CHUNK = 128 * 1024
#: Whoever reads of it knows which Pod and which port it is about: the errors of a talk with a server begin with them.
_HERE = "port-forward"
#: What stands before the cause in all that a kubelet says: names that nobody else knows the Pod by.
_PREFACE = re.compile(
    r"^error forwarding port \d+ to pod \S+, uid[^:]*: (failed to execute portforward in network namespace \S+: )?"
)
#: As container runtimes say that all containers of the Pod have ended, and with them its network.
_STOPPED = re.compile(r"network namespace for sandbox \S+ is closed|failed to find sandbox|sandbox [^:]*is not running")


class TunnelError(OSError):
    """The stream could not be opened, or broke. An OSError, as a socket's would be."""


class TunnelClosed(TunnelError):  # noqa: N818 - reads as what happened
    """The other side has closed the stream."""


class TunnelRefused(TunnelError, ConnectionRefusedError):  # noqa: N818 - reads as what happened
    """Nobody listens at the Pod's port. Also a ConnectionRefusedError, as a socket's would be."""


class Stream(Protocol):
    """The part of a socket that valkey-py uses."""

    def recv(self, size: int, /) -> bytes: ...
    def sendall(self, data: bytes, /) -> None: ...
    def settimeout(self, timeout_s: float | None, /) -> None: ...
    def gettimeout(self) -> float | None: ...
    def shutdown(self, how: int, /) -> None: ...
    def close(self) -> None: ...


class Tunnel:
    """One port-forward. Not thread-safe, as a client's connection isn't."""

    def __init__(self, websocket: Any) -> None:
        self._websocket = websocket
        self._buffer = bytearray()
        self._greeted: set[int] = set()
        self._ended = False

    def recv(self, size: int) -> bytes:
        """Some bytes; none at the end of the stream. Errors: TimeoutError, TunnelError."""
        while not self._buffer:
            if self._ended or not self._next_frame():
                self._ended = True
                return b""
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    def sendall(self, data: bytes) -> None:
        """Sends all of `data`. Errors: TimeoutError, TunnelError."""
        if self._ended:
            raise TunnelClosed(f"{_HERE}: closed by the other side")
        view = memoryview(data)
        for start in range(0, len(view), _CHUNK):
            self._guarded(self._websocket.send_binary, b"\x00" + bytes(view[start : start + _CHUNK]))

    def settimeout(self, timeout_s: float | None) -> None:
        """Bounds each wait for the network."""
        self._websocket.settimeout(timeout_s)

    def gettimeout(self) -> float | None:
        """What `settimeout` set last."""
        timeout: float | None = self._websocket.gettimeout()
        return timeout

    def shutdown(self, how: int) -> None:
        """Does nothing: a port-forward cannot be half closed."""

    def close(self) -> None:
        """Says goodbye without waiting for an answer. Idempotent."""
        try:
            self._websocket.settimeout(1)
            self._websocket.send_close()
        except Exception:  # noqa: BLE001, S110 - whatever is wrong with it, it goes now
            pass
        self._websocket.shutdown()

    def _next_frame(self) -> bool:
        from websocket import ABNF  # noqa: PLC0415 - imported when the first tunnel was opened

        try:
            opcode, frame = self._guarded(self._websocket.recv_data_frame, True)  # noqa: FBT003 - its own signature
        except TunnelClosed:
            return False
        if opcode == ABNF.OPCODE_CLOSE:
            return False
        if opcode not in (ABNF.OPCODE_BINARY, ABNF.OPCODE_TEXT):
            return True
        payload: bytes = frame.data
        if not payload:
            return True
        channel, body = payload[0], payload[1:]
        if channel not in self._greeted and len(body) == 2:
            self._greeted.add(channel)
        elif channel == _DATA:
            self._buffer += body
        elif channel == _ERROR and body:
            raise _of_kubelet(body)
        return True

    def _guarded(self, act: Callable[..., Any], *arguments: Any) -> Any:
        import websocket  # noqa: PLC0415

        try:
            return act(*arguments)
        except websocket.WebSocketTimeoutException as error:
            raise TimeoutError(f"{_HERE}: no answer in time") from error
        except websocket.WebSocketConnectionClosedException:
            raise TunnelClosed(f"{_HERE}: closed by the other side") from None
        except websocket.WebSocketException as error:
            raise TunnelError(f"{_HERE}: {error}") from error


class TlsStream:
    """TLS over any stream, for one thread at a time. The standard library wraps only the operating system's sockets."""

    def __init__(self, stream: Stream, context: ssl.SSLContext, server_hostname: str) -> None:
        """Does the handshake. Errors: ssl.SSLError, and the stream's."""
        self._stream = stream
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        self._drive(self._tls.do_handshake)

    def recv(self, size: int) -> bytes:
        """Some decrypted bytes; none at the end."""
        try:
            data: bytes = self._drive(lambda: self._tls.read(size))
        except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
            return b""
        return data

    def sendall(self, data: bytes) -> None:
        """Encrypts and sends all of `data`."""
        view = memoryview(data)
        while view:
            sent: int = self._drive(lambda: self._tls.write(view))  # noqa: B023 - called at once
            view = view[sent:]

    def settimeout(self, timeout_s: float | None) -> None:
        """Bounds each wait for the network."""
        self._stream.settimeout(timeout_s)

    def gettimeout(self) -> float | None:
        """What `settimeout` set last."""
        return self._stream.gettimeout()

    def shutdown(self, how: int) -> None:
        """Does what the stream below does."""
        self._stream.shutdown(how)

    def close(self) -> None:
        """Closes the stream below."""
        self._stream.close()

    def _drive(self, act: Callable[[], Any]) -> Any:
        while True:
            try:
                result = act()
            except ssl.SSLWantReadError:
                self._flush()
                received = self._stream.recv(64 * 1024)
                if received:
                    self._incoming.write(received)
                else:
                    self._incoming.write_eof()
            else:
                self._flush()
                return result

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._stream.sendall(self._outgoing.read())


def open_tunnel(api: Api, namespace: str, pod: str, port: int, timeout_s: float) -> Tunnel:
    """A stream to `port` of `pod`. The Pod's server may still refuse it; that shows at the first read.

    Errors: TimeoutError; TunnelError, also where the API server is away or refuses.
    """
    import websocket  # noqa: PLC0415 - 50 ms that nothing needs which never dials

    server = urlsplit(api.target.server)
    path = f"{server.path}{path_of('v1', 'pods', namespace, pod)}/portforward?ports={port}"
    try:
        context, authorization, proxy = api.tls(), api.authorization(), api.proxy()
    except KubeError as error:
        raise TunnelError(str(error)) from error
    options: dict[str, Any] = {"suppress_origin": True, "subprotocols": [PROTOCOL], "timeout": timeout_s}
    options["header"] = [f"Authorization: {authorization}"] if authorization else []
    if proxy:
        through = urlsplit(proxy)
        options |= {"http_proxy_host": through.hostname, "http_proxy_port": through.port or 80}
        if through.username:
            options["http_proxy_auth"] = (through.username, through.password or "")
    else:
        options["http_no_proxy"] = ["*"]
    tls: dict[str, Any] = {}
    if context is not None:
        tls = {"context": context, "server_hostname": api.target.tls_server_name or server.hostname}
    connection = websocket.WebSocket(sslopt=tls, enable_multithread=False, skip_utf8_validation=True)
    scheme = "wss" if context is not None else "ws"
    try:
        connection.connect(f"{scheme}://{server.netloc}{path}", **options)
    except websocket.WebSocketTimeoutException as error:
        raise TimeoutError(f"{_HERE}: no answer in {timeout_s:.1f} s") from error
    except websocket.WebSocketBadStatusException as error:
        raise TunnelError(f"{_HERE}: {_refused(error)}") from error
    except websocket.WebSocketException as error:
        raise TunnelError(f"{_HERE}: {error}") from error
    except ConnectionRefusedError as error:
        # Left as it is, it would be read as the word of the Pod's server.
        raise TunnelError(f"{_HERE}: the API server can't be reached: {error.strerror}") from error
    return Tunnel(connection)


def _refused(error: Any) -> str:
    status = int(getattr(error, "status_code", 0))
    body: object = getattr(error, "resp_body", b"") or b""
    text = _message(body) if isinstance(body, bytes) else str(body)
    if status == 404:
        return "the Pod is gone"
    if status in (401, 403):
        return f"not allowed (needs create on pods/portforward): {text}"
    return f"the API server answered {status}: {text}"


def _message(body: bytes) -> str:
    """What the API server says to people in an answer: most of it is for programs."""
    text = body.decode(errors="replace")
    with suppress(ValueError, KeyError, TypeError):
        return str(json.loads(text)["message"])
    return text


def _of_kubelet(body: bytes) -> TunnelError:
    """The error for what a kubelet says of a forward that failed; an unknown cause is told in its own words."""
    text = body.decode(errors="replace").strip()
    if "connection refused" in text.lower():
        return TunnelRefused(f"{_HERE}: nobody listens there")
    if _STOPPED.search(text):
        return TunnelError(f"{_HERE}: the Pod has stopped")
    return TunnelError(f"{_HERE}: {_PREFACE.sub('', text)}")


# ----------------------------------------------------------------------------------------------------------------------
# The dialer through the API server: a port-forward for each connection, under valkey-py.

PORT_FORWARD, DIRECT = "portForward", "direct"


@dataclass(frozen=True)
class ForwardDialer:
    """Reaches a Pod by its name through the API server; needs the right to create pods/portforward.

    Where the server speaks TLS, its certificate is verified against the Pod's DNS name, as it is on the direct way.
    """

    api: Api
    namespace: str
    credentials: Credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """See the data plane's Dialer."""

        def opened() -> Stream:
            stream: Stream = open_tunnel(self.api, self.namespace, endpoint.pod, endpoint.port, timeout_s)
            tls = self.credentials.tls
            return stream if tls is None else TlsStream(stream, tls, endpoint.host)

        # The stream has of a socket what valkey-py uses of one; its own type asks for more.
        return client_over(
            cast("Callable[[], socket.socket]", opened),
            endpoint=endpoint,
            credentials=self.credentials,
            timeout_s=timeout_s,
        )


def dialer_for(transport: str, api: Api, namespace: str, credentials: Credentials) -> Dialer:
    """The dialer of a transport: "portForward" or "direct"."""
    if transport == PORT_FORWARD:
        return ForwardDialer(api, namespace, credentials)
    if transport == DIRECT:
        return DirectDialer(credentials)
    raise KubeconfigError(f"transport '{transport}' is not known; use {PORT_FORWARD} or {DIRECT}")
