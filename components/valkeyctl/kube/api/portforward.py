"""Port-forwarding to a Pod through the API server, and the Valkey dialer that uses it.

The stream uses the `v4.channel.k8s.io` WebSocket subprotocol. Each frame starts with a channel byte: 0 for data, 1 for
the kubelet's error text. The first frame on each channel repeats the port. To its user the stream looks like a socket.
There is no background thread or socket pair, so errors are raised directly in the reader. Agents cannot import
this module, because they do not have websocket-client.
"""

import json
import re
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException
from typing import Any, Protocol, cast
from urllib.parse import urlsplit

import websocket
from urllib3.exceptions import ConnectTimeoutError, HTTPError, NewConnectionError
from urllib3.util.ssltransport import SSLTransport

from valkeyctl.dataplane.connection.client import Credentials, Dialer, DirectDialer, connect_to
from valkeyctl.dataplane.connection.wire import ServerConnection, TlsHandshake
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.kube.api.client import Api, cause_of, describe_redirect
from valkeyctl.kube.api.errors import ApiThrottledError, KubeconfigError, KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.api.proxy import proxy_of
from valkeyctl.kube.api.throttling import repeat_while_throttled, retry_after_s

PROTOCOL = "v4.channel.k8s.io"
_DATA = 0
_ERROR = 1
_CHUNK = 128 * 1024
#: The prefix of error messages. It omits the Pod and the port, because the data plane's errors already name them.
_ERROR_PREFIX = "port-forward"
#: The kubelet's prefix to the cause of an error. It has only internal IDs, which mean nothing to a user.
_KUBELET_PREFIX = re.compile(
    r"^error forwarding port \d+ to pod \S+, uid[^:]*: (failed to execute portforward in network namespace \S+: )?"
)
#: Container runtime errors that mean that the Pod's sandbox, and with it its network, has stopped.
_STOPPED = re.compile(r"network namespace for sandbox \S+ is closed|failed to find sandbox|sandbox [^:]*is not running")


class TunnelError(OSError):
    """The port-forward could not be opened, or it broke. An OSError, like a socket error."""


class TunnelClosedError(TunnelError):
    """The remote side closed the stream."""


class TunnelForbiddenError(TunnelError):
    """RBAC does not allow the port-forward. The message is the API server's, which names the missing verb."""


class TunnelRefusedError(TunnelError, ConnectionRefusedError):
    """Nothing listens on the Pod's port. Also a ConnectionRefusedError, as a socket would raise."""


class SocketLike(Protocol):
    """The subset of the socket interface that `ServerConnection` and urllib3 use."""

    def recv(self, size: int, /) -> bytes: ...
    def sendall(self, data: bytes, /) -> None: ...
    def settimeout(self, timeout_s: float | None, /) -> None: ...
    def gettimeout(self) -> float | None: ...
    def shutdown(self, how: int, /) -> None: ...
    def close(self) -> None: ...


class Tunnel:
    """One port-forward with a socket-like interface. Only `close` is thread-safe."""

    def __init__(self, connection: websocket.WebSocket, stream: socket.socket) -> None:
        self._websocket = connection
        # An SSLTransport has no `shutdown`, but the socket below it has.
        self._socket = stream.socket if isinstance(stream, SSLTransport) else stream
        self._buffer = bytearray()
        self._opened_channels: set[int] = set()
        self._ended = False

    def recv(self, size: int) -> bytes:
        """Receive up to `size` bytes, or b"" at the end of the stream. Raises TimeoutError or TunnelError."""
        while not self._buffer:
            if self._ended or not self._next_frame():
                self._ended = True
                return b""
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def sendall(self, data: bytes) -> None:
        """Send all of `data`. Raises TimeoutError or TunnelError."""
        # `TlsStream` flushes its empty buffer after each read, also after the one that finds the end of the stream.
        if data and self._ended:
            raise TunnelClosedError(f"{_ERROR_PREFIX}: connection closed by peer")
        view = memoryview(data)
        for start in range(0, len(view), _CHUNK):
            self._translate_errors(self._websocket.send_binary, b"\x00" + bytes(view[start : start + _CHUNK]))

    def settimeout(self, timeout_s: float | None) -> None:
        """Set the timeout of each network operation, in seconds."""
        self._websocket.settimeout(timeout_s)

    def gettimeout(self) -> float | None:
        """Return the current timeout in seconds."""
        timeout: float | None = self._websocket.gettimeout()
        return timeout

    def shutdown(self, how: int) -> None:
        """Do nothing, because a port-forward cannot be half-closed."""

    def close(self) -> None:
        """Close the connection, which ends a pending read in another thread. Idempotent.

        No close frame is sent: OpenSSL corrupts its memory if two threads use one connection at the same time.
        """
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._websocket.shutdown()
        self._socket.close()

    def _next_frame(self) -> bool:
        try:
            opcode, frame = self._translate_errors(self._websocket.recv_data_frame, True)  # noqa: FBT003 - third-party signature
        except TunnelClosedError:
            return False
        if opcode == websocket.ABNF.OPCODE_CLOSE:
            return False
        if opcode not in (websocket.ABNF.OPCODE_BINARY, websocket.ABNF.OPCODE_TEXT):
            return True
        payload: bytes = frame.data
        if not payload:
            return True
        channel = payload[0]
        body = payload[1:]
        if channel not in self._opened_channels and len(body) == 2:
            self._opened_channels.add(channel)
        elif channel == _DATA:
            self._buffer += body
        elif channel == _ERROR and body:
            raise _kubelet_error(body)
        return True

    def _translate_errors(self, operation: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return operation(*arguments)
        except websocket.WebSocketTimeoutException as error:
            raise TimeoutError(f"{_ERROR_PREFIX}: timed out") from error
        except websocket.WebSocketConnectionClosedException:
            raise TunnelClosedError(f"{_ERROR_PREFIX}: connection closed by peer") from None
        except websocket.WebSocketException as error:
            raise TunnelError(f"{_ERROR_PREFIX}: {error}") from error


class TlsStream(SSLTransport):
    """TLS over a `Tunnel`, because `ssl` can wrap only operating system sockets. Not thread-safe."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        """Receive up to `buflen` decrypted bytes, or b"" at the end of the stream, where the base class returns 0."""
        return cast("bytes", super().recv(buflen, flags) or b"")

    def shutdown(self, how: int) -> None:
        """Do nothing, like `Tunnel.shutdown`."""


def open_tunnel(api: Api, namespace: str, pod: str, port: int, timeout_s: float) -> Tunnel:
    """Open a port-forward to `port` of `pod`. If nothing listens there, only the first read fails.

    A throttled request is repeated for `timeout_s` seconds, because the caller has a deadline and its own retries.

    Raises:
        TimeoutError: The API server did not respond within `timeout_s` seconds.
        TunnelError: The API server is unreachable or rejected the request.
    """
    try:
        return repeat_while_throttled(lambda: _request_tunnel(api, namespace, pod, port, timeout_s), timeout_s)
    except ApiThrottledError as error:
        raise TunnelError(error.problem) from error


def _request_tunnel(api: Api, namespace: str, pod: str, port: int, timeout_s: float) -> Tunnel:
    stream, authorization = _connect_to_api_server(api, timeout_s)
    headers = [*([("Authorization", authorization)] if authorization else []), *api.target.impersonation_headers]
    options: dict[str, Any] = {"suppress_origin": True, "subprotocols": [PROTOCOL], "timeout": timeout_s}
    options["header"] = [f"{name}: {value}" for name, value in headers]
    server = urlsplit(api.target.server)
    url = f"{'wss' if server.scheme == 'https' else 'ws'}://{server.netloc}{server.path}"
    url += f"{path_of('v1', 'pods', namespace, pod)}/portforward?ports={port}"
    connection = websocket.WebSocket(enable_multithread=False, skip_utf8_validation=True)
    try:
        connection.connect(url, **options, socket=stream, redirect_limit=0)
    except websocket.WebSocketTimeoutException as error:
        raise TimeoutError(f"{_ERROR_PREFIX}: timed out after {timeout_s:.1f} s") from error
    except websocket.WebSocketBadStatusException as error:
        status = error.status_code
        cause = _describe_rejection(error)
        if delay_s := retry_after_s(status, error.resp_headers or {}):
            raise ApiThrottledError(_ERROR_PREFIX, status=status, cause=cause, retry_after_s=delay_s) from error
        kind = TunnelForbiddenError if status == HTTPStatus.FORBIDDEN else TunnelError
        raise kind(f"{_ERROR_PREFIX}: {cause}") from error
    except websocket.WebSocketException as error:
        response: Any = connection.handshake_response
        if response is not None:  # Only a redirect fails after the handshake.
            raise TunnelError(f"{_ERROR_PREFIX}: {describe_redirect(response.status, response.headers)}") from error
        raise TunnelError(f"{_ERROR_PREFIX}: {error}") from error
    return Tunnel(connection, stream)


def _connect_to_api_server(api: Api, timeout_s: float) -> tuple[socket.socket, str | None]:
    """Return a connection by the same route as requests, and the value of the Authorization header.

    The WebSocket client would apply its own rules for proxies. Raises TimeoutError, ssl.SSLError, or TunnelError.
    """
    try:
        credential = api.connection.credentials.current()
        stream = api.connection.open_socket(credential, timeout_s, websocket.DEFAULT_SOCKET_OPTION)
    except KubeError as error:
        raise TunnelError(str(error)) from error
    except ssl.SSLError:
        raise
    except (OSError, HTTPError, HTTPException) as error:
        # In urllib3, NewConnectionError is a subclass of ConnectTimeoutError.
        if isinstance(error, TimeoutError | ConnectTimeoutError) and not isinstance(error, NewConnectionError):
            raise TimeoutError(f"{_ERROR_PREFIX}: timed out after {timeout_s:.1f} s") from error
        # Callers would take a ConnectionRefusedError to mean that the Valkey server is not listening.
        route = " through the proxy" if proxy_of(api.target) else ""
        raise TunnelError(f"{_ERROR_PREFIX}: the API server cannot be reached{route}: {cause_of(error)}") from error
    return stream, credential.authorization


def _describe_rejection(error: Any) -> str:
    status = int(getattr(error, "status_code", 0))
    body: object = getattr(error, "resp_body", b"") or b""
    text = _message(body) if isinstance(body, bytes) else str(body)
    if status == 404:
        return "the Pod does not exist"
    return f"the API server returned {status}: {text}"


def _message(body: bytes) -> str:
    """Return the `message` of a Kubernetes Status response, or the whole body if it has none."""
    text = body.decode(errors="replace")
    with suppress(ValueError, KeyError, TypeError):
        return str(json.loads(text)["message"])
    return text


def _kubelet_error(body: bytes) -> TunnelError:
    """Translate the kubelet's port-forward error. An unrecognized cause is passed through."""
    text = body.decode(errors="replace").strip()
    if "connection refused" in text.lower():
        return TunnelRefusedError(f"{_ERROR_PREFIX}: connection refused")
    if _STOPPED.search(text):
        return TunnelError(f"{_ERROR_PREFIX}: the Pod has stopped")
    return TunnelError(f"{_ERROR_PREFIX}: {_KUBELET_PREFIX.sub('', text)}")


PORT_FORWARD = "portForward"
DIRECT = "direct"


@dataclass(frozen=True)
class PortForwardDialer:
    """A dialer that reaches Pods by name through the API server. Requires `get` and `create` on `pods/portforward`.

    With TLS, the server's certificate is verified against the Pod's DNS name, as for a direct connection.
    """

    api: Api
    namespace: str
    credentials: Credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Connect through a port-forward. See the data plane's `Dialer`."""

        def open_stream(_address: str, port: int, timeout_s: float) -> socket.socket:
            # Its users are typed for a real socket, but call only the methods of `SocketLike`.
            return cast("socket.socket", open_tunnel(self.api, self.namespace, endpoint.pod, port, timeout_s))

        return connect_to(endpoint, self.credentials, timeout_s, open_stream, _tunnel_handshake)


def _tunnel_handshake(context: ssl.SSLContext | None, server_name: str) -> TlsHandshake | None:
    if context is None:
        return None
    return lambda tunnel: cast("socket.socket", TlsStream(tunnel, context, server_name))


def dialer_for(transport: str, api: Api, namespace: str, credentials: Credentials) -> Dialer:
    """Return the dialer for the transport "portForward" or "direct". Raises KubeconfigError for any other."""
    if transport == PORT_FORWARD:
        return PortForwardDialer(api, namespace, credentials)
    if transport == DIRECT:
        return DirectDialer(credentials)
    raise KubeconfigError(f"unknown transport '{transport}'", remedy=f"Set `transport` to {PORT_FORWARD} or {DIRECT}.")
