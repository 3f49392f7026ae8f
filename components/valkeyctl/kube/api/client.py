"""The REST client of the Kubernetes API server: JSON requests with timeouts and typed errors.

The agents use it too, and do not have the `kubernetes` package (ADR 1).
"""

import contextlib
import json
import re
from collections.abc import Generator, Iterator, Mapping
from copy import copy
from datetime import datetime
from functools import partial
from http import HTTPStatus
from typing import Any, Protocol, cast
from urllib.parse import quote, urlencode, urlsplit

import urllib3

from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.connection import ApiConnection
from valkeyctl.kube.api.errors import (
    ApiBusyError,
    ApiConflictError,
    ApiError,
    ApiForbiddenError,
    ApiInvalidError,
    ApiNotFoundError,
    ApiThrottledError,
    ApiUnreachableError,
    KubeError,
)
from valkeyctl.kube.api.kubeconfig import ApiTarget, resolve
from valkeyctl.kube.api.objects import AddedMetadata, Object, with_added
from valkeyctl.kube.api.proxy import proxy_of
from valkeyctl.kube.api.snapshot import Snapshot
from valkeyctl.kube.api.throttling import THROTTLE_WAIT_S, repeat_while_throttled, retry_after_s
from valkeyctl.kube.labels import MANAGER

CONNECT_TIMEOUT_S = 5.0
READ_TIMEOUT_S = 10.0
#: The timeout of a write that must not block for long. An unreachable fail-open webhook delays each one by seconds.
SHORT_WRITE_TIMEOUT_S = 4.0
#: The timeout of a patch of a Lease. The API server repeats it, with its admission, until no renewal intervenes.
LEASE_PATCH_TIMEOUT_S = 30.0
PAGE_SIZE = 500
METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
_RETRY_INTERVAL_S = 0.25
_NO_RETRY_S = 1e-3
#: The kinds that get no added metadata. The dry run of a Pod must have only what its template has.
_WITHOUT_ADDED_METADATA = ("Event", "Eviction", "Pod", "PodTemplate")
#: Remedies for a rejected API server certificate, by substring of the OpenSSL error.
_TLS_REMEDIES = (
    ("has expired", "Renew the API server's certificate, or correct this machine's clock."),
    ("not yet valid", "Correct this machine's clock, which may be behind."),
    ("mismatch", "Set `server` or `tls-server-name` in the kubeconfig to a name that the certificate covers."),
    ("verify failed", "Update `certificate-authority` in the kubeconfig; it may belong to a previous cluster."),
)
#: Remedies by HTTP status, for a kubeconfig's user and for a Pod's ServiceAccount.
_USER_REMEDIES = {
    401: "Log in again, or fix the user entry in the kubeconfig.",
    403: "Grant this permission to the user with RBAC.",
}
_POD_REMEDIES = {
    401: "The token is invalid once the Pod or its ServiceAccount is deleted. `pulumi up` restores the latter.",
    403: "Grant this permission to the ServiceAccount. `pulumi up` restores the Roles of an instance.",
}
#: A full ResourceQuota also gives status 403. Only the message distinguishes it from a missing permission.
_QUOTA_FULL = "exceeded quota"
_QUOTA_REMEDY = "Raise the ResourceQuota, or delete unused objects that count toward it."
_POD_NETWORK_REMEDY = "Check that the API server is running, and that NetworkPolicies let this Pod reach it."


def connect(kubeconfig: str | None, context: str | None) -> Api:
    """Create an `Api` from a kubeconfig (contents, path, or None for the default) and a context. Sends no request."""
    return Api(resolve(kubeconfig or None, context or None))


class ResponseStream:
    """A streamed response body. Another thread may call `close` to interrupt a read."""

    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self._response = response

    def lines(self) -> Iterator[bytes]:
        """Yield each complete line as it arrives, without the newline."""
        rest = b""
        for chunk in self._response.stream(1 << 16):
            *lines, rest = (rest + chunk).split(b"\n")
            yield from lines

    def close(self) -> None:
        """Shut down the stream. Idempotent, and never raises."""
        with contextlib.suppress(Exception):
            self._response.shutdown()


class Lister(Protocol):
    """A source of collections: the API server, or a view of it."""

    def items(self, path: str, query: Mapping[str, Any] | None = None) -> list[Object]:
        """Return the objects under `path` that match `query`. Raises KubeError."""
        ...


class Api:
    """A thread-safe client for one API server and one user, with pooled connections.

    A request that the server rejects with `Retry-After` is repeated for `throttle_wait_s` seconds. A read that
    raises ApiUnreachableError, ApiBusyError or ApiThrottledError is retried for `retry_s` seconds. Writes are not
    retried, except once after a 401 if the credentials can be refreshed.

    The timeouts of consecutive callers do not add up. With `retry_s` 0, requests fail immediately for a short time
    after the server was unreachable. Once a request was throttled for its whole wait, none waits until one is admitted.

    All request methods raise the errors in `kube.api.errors`.

    Attributes:
        added_metadata: The labels and annotations that `create` and `apply` add to each object.
        request_timeout_s: The limit of `with_timeout`, or None for the default timeouts.
    """

    def __init__(self, target: ApiTarget, *, connection: ApiConnection | None = None) -> None:
        self.target = target
        self.retry_s = 0.0
        self.throttle_wait_s = THROTTLE_WAIT_S
        self.connection = connection or ApiConnection(target)
        self.request_timeout_s: float | None = None
        self.added_metadata: AddedMetadata | None = None
        self._snapshot: Snapshot | None = None

    def with_retries(self, retry_s: float) -> Api:
        """Return a client that shares these connections and retries reads for `retry_s` seconds."""
        api = copy(self)
        api.retry_s = retry_s
        return api

    def with_timeout(self, timeout_s: float) -> Api:
        """Return a client that shares these connections, never fails fast, and times out after `timeout_s` seconds.

        It does not repeat a throttled request, so that the timeout also limits the whole call.
        """
        api = self.with_retries(_NO_RETRY_S).without_throttle_wait()
        api.request_timeout_s = timeout_s
        return api

    def without_throttle_wait(self) -> Api:
        """Return a client that shares these connections, for a caller that has a deadline or repeats its requests."""
        api = copy(self)
        api.throttle_wait_s = 0.0
        return api

    def with_metadata(self, added: AddedMetadata | None) -> Api:
        """Return a client that shares these connections, and adds `added` to the objects that it creates."""
        api = copy(self)
        api.added_metadata = added
        return api

    def with_snapshot(self, snapshot: Snapshot) -> Api:
        """Return a client that shares these connections, and sends no read whose response is in `snapshot`."""
        api = copy(self)
        api._snapshot = snapshot  # noqa: SLF001 - a copy of this object
        return api

    def with_own_connections(self) -> Api:
        """Return a client that shares only the credentials, and neither uses nor fails these connections."""
        api = Api(self.target)
        api.connection.credentials = self.connection.credentials
        return api

    def now(self) -> datetime:
        """Return the API server's time, as its latest response shows it. Sends no request."""
        return self.connection.clock.now()

    def load_credentials(self) -> None:
        """Obtain the credentials before parallel requests, each of which would run a failing plugin again.

        Raises KubeconfigError.
        """
        self.connection.credentials.current()

    def __repr__(self) -> str:
        return f"Api({self.target.server}, {self.target.origin})"

    def get(self, path: str, query: Mapping[str, Any] | None = None) -> Object:
        """Read one object. Raises ApiNotFoundError if it does not exist."""
        return self._read(path, query, "application/json")

    def find(self, path: str) -> Object | None:
        """Read one object. Returns None if the API server responds with 404."""
        try:
            return self.get(path)
        except ApiNotFoundError:
            return None

    def items(self, path: str, query: Mapping[str, Any] | None = None, *, metadata_only: bool = False) -> list[Object]:
        """List all objects of a collection, following pagination. `metadata_only` fetches only their metadata."""
        read = partial(self._list, path, query, METADATA_ONLY if metadata_only else "application/json")
        if metadata_only and self._snapshot is not None:
            # Each instance reads the same list of its namespace, so decoding it again would take quadratic time.
            return self._snapshot.decoded_list((self.connection, path, str(query)), read)
        return read()

    def _list(self, path: str, query: Mapping[str, Any] | None, accept: str) -> list[Object]:
        parameters: dict[str, Any] = {"limit": PAGE_SIZE, **(query or {})}
        items: list[Object] = []
        while True:
            page = self._read(path, parameters, accept)
            items += page.get("items") or []
            if not (token := (page.get("metadata") or {}).get("continue")):
                return items
            parameters["continue"] = token

    def create(self, path: str, body: Object) -> Object:
        """Create an object in a collection. Raises ApiConflictError if it already exists."""
        return self._send("POST", path, self._completed(body))

    def is_allowed(self, **attributes: str) -> bool:
        """Return whether this user may send a request with these `ResourceAttributes`. Stores nothing."""
        review = {"spec": {"resourceAttributes": attributes}}
        return bool(self.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)["status"]["allowed"])

    def username(self) -> str:
        """Return the name under which the API server knows this user. Needs no RBAC rule, and stores nothing."""
        review = self.create("/apis/authentication.k8s.io/v1/selfsubjectreviews", {})
        return str(review["status"]["userInfo"]["username"])

    def replace(self, path: str, body: Object) -> Object:
        """Replace an object. Raises ApiConflictError if `body` has an outdated `metadata.resourceVersion`."""
        return self._send("PUT", path, body)

    def merge(self, path: str, patch: Object) -> Object:
        """Apply a JSON merge patch (RFC 7396) to an object."""
        return self._send("PATCH", path, patch, "application/merge-patch+json")

    def merge_lease(self, path: str, patch: Object) -> Object:
        """Apply a JSON merge patch to a Lease that its holder keeps renewing, within `LEASE_PATCH_TIMEOUT_S`."""
        api = self.with_timeout(LEASE_PATCH_TIMEOUT_S)
        api.throttle_wait_s = self.throttle_wait_s
        return api.merge(path, patch)

    def merge_by_name(self, path: str, patch: Object) -> Object:
        """Apply a strategic merge patch, which merges list items such as containers by their names."""
        return self._send("PATCH", path, patch, "application/strategic-merge-patch+json")

    def apply(self, path: str, body: Object, *, manager: str = MANAGER) -> Object:
        """Create or update an object with server-side apply. Idempotent.

        Unlike `create`, this works with an RBAC `create` rule that is restricted by `resourceNames`. Fields that only
        `manager` owned and that `body` omits are removed. Raises ApiConflictError, and changes nothing, if another
        field manager has changed one of the fields.
        """
        url = f"{path}?fieldManager={quote(manager, safe='')}"
        if manager == MANAGER:
            body = self._completed(body)
        return self._send("PATCH", url, body, "application/apply-patch+yaml")

    def delete(self, path: str, *, uid: str | None = None, orphan: bool = False, force: bool = False) -> bool:
        """Delete an object, only if it has `uid` when that is given. Returns False if it does not exist. Idempotent.

        With `orphan`, its dependents are kept. With `force`, a Pod is removed without waiting for its kubelet.
        """
        policy = "Orphan" if orphan else "Background"
        body: Object = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": policy}
        if force:
            body["gracePeriodSeconds"] = 0
        try:
            self._send("DELETE", path, {**body, "preconditions": {"uid": uid}} if uid else body)
        except ApiNotFoundError:
            return False
        return True

    @contextlib.contextmanager
    def stream(self, path: str, query: Mapping[str, Any], *, read_timeout_s: float) -> Generator[ResponseStream]:
        """Yield the body of a GET response as a stream on a dedicated connection, which is closed after the block.

        Raises ApiUnreachableError if no data arrives for `read_timeout_s` seconds. Errors can also be raised while
        reading.
        """
        url = f"{path}?{urlencode(query)}"
        timeout = urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=read_timeout_s)
        response = self._exchange("GET", url, None, {"Accept": "application/json"}, streamed=timeout)
        try:
            if response.status == 401:
                self.connection.credentials.renew()
            if response.status >= 400:
                raise self._response_error("GET", path, response)
            yield ResponseStream(response)
        except urllib3.exceptions.HTTPError as error:
            raise _unreachable(self.target, error, timeout) from error
        finally:
            response.close()

    def _completed(self, body: Object) -> Object:
        if "metadata" not in body or body.get("kind") in _WITHOUT_ADDED_METADATA:
            return body
        return {**body, "metadata": with_added(body["metadata"], self.added_metadata)}

    def _read(self, path: str, query: Mapping[str, Any] | None, accept: str) -> Object:
        url = f"{path}?{urlencode(query)}" if query else path
        failures: list[KubeError] = []
        for _ in Poll("the API server", self.retry_s, _RETRY_INTERVAL_S):
            try:
                return self._request("GET", url, None, {"Accept": accept})
            except (ApiUnreachableError, ApiBusyError, ApiThrottledError) as error:
                failures.append(error)
        raise failures[-1]

    def _send(self, method: str, path: str, body: Object, content: str = "application/json") -> Object:
        try:
            return self._request(method, path, body, {"Accept": "application/json", "Content-Type": content})
        finally:
            self.connection.record_write(path)  # A request that has failed may still have taken effect.

    def _request(self, method: str, path: str, body: Object | None, headers: dict[str, str]) -> Object:
        send = partial(self._exchange, method, path, body, headers)
        if method == "GET" and self._snapshot is not None:
            send = partial(self._snapshot.response, (self.connection, path, headers["Accept"]), send)
        response = send()
        if response.status == 401 and self.connection.credentials.renew():
            response = send()
        if response.status >= 400:
            raise self._response_error(method, path, response)
        if (document := _object_in(response)) is None:
            raise ApiUnreachableError(
                f"the response of {self.target.server} ({self.target.origin}) to {method} {path} is not JSON",
                remedy="Check that this address is a Kubernetes API server.",
            )
        return document

    def _exchange(
        self,
        method: str,
        path: str,
        body: Object | None,
        headers: dict[str, str],
        *,
        streamed: urllib3.Timeout | None = None,
    ) -> urllib3.BaseHTTPResponse:
        """Return the first response that does not throttle the request. Raises ApiThrottledError if none comes."""
        wait_s = 0.0 if self.connection.is_starved else self.throttle_wait_s
        try:
            response = repeat_while_throttled(partial(self._attempt, method, path, body, headers, streamed), wait_s)
        except ApiThrottledError:
            if wait_s:
                self.connection.is_starved = True
            raise
        self.connection.is_starved = False
        return response

    def _attempt(
        self, method: str, path: str, body: Object | None, headers: dict[str, str], streamed: urllib3.Timeout | None
    ) -> urllib3.BaseHTTPResponse:
        if self.retry_s <= 0:
            self.connection.fail_fast()
        credential = self.connection.credentials.current()
        request_headers = urllib3.HTTPHeaderDict({"User-Agent": "valkeyctl", **headers})
        request_headers.extend(self.target.impersonation_headers)
        if credential.authorization:
            request_headers["Authorization"] = credential.authorization
        timeout = streamed or self._timeout()
        try:
            response = self.connection.connections(credential).request(
                method,
                self.target.server + path,
                body=None if body is None else json.dumps(body).encode(),
                headers=request_headers,
                timeout=timeout,
                preload_content=streamed is None,
                retries=False,
                redirect=False,
            )
            self.connection.clock.record(response.headers.get("Date"))
            self._raise_if_throttled(method, path, response)
        except urllib3.exceptions.HTTPError as error:
            unreachable = _unreachable(self.target, error, timeout)
            if self.request_timeout_s is None:  # A short timeout does not prove that other requests would fail.
                self.connection.mark_unreachable(unreachable)
            raise unreachable from error
        if HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.BAD_REQUEST:
            response.close()
            raise ApiUnreachableError(
                f"{self._describe(method, path)} did not reach the API server",
                cause=describe_redirect(response.status, response.headers),
                remedy="Set `server` in the kubeconfig to the API server's own URL, or log in to the gateway.",
            )
        return response

    def _raise_if_throttled(self, method: str, path: str, response: urllib3.BaseHTTPResponse) -> None:
        delay_s = retry_after_s(response.status, response.headers)
        if delay_s is None:
            return
        # A refused eviction has `Retry-After` too, while the controller has not yet processed the budget.
        if any(cause.get("reason") == "DisruptionBudget" for cause in _causes_of(response)):
            return
        request = self._describe(method, path)
        raise ApiThrottledError(request, status=response.status, cause=_message_of(response), retry_after_s=delay_s)

    def _describe(self, method: str, path: str) -> str:
        return f"{method} {path.partition('?')[0]} ({self.target.origin})"

    def _timeout(self) -> urllib3.Timeout:
        if self.request_timeout_s is not None:
            return urllib3.Timeout(total=self.request_timeout_s)
        return urllib3.Timeout(connect=CONNECT_TIMEOUT_S, read=READ_TIMEOUT_S)

    def _response_error(self, method: str, path: str, response: urllib3.BaseHTTPResponse) -> ApiError:
        code = response.status
        kinds: dict[int, type[ApiError]] = {
            400: ApiInvalidError,
            401: ApiForbiddenError,
            403: ApiForbiddenError,
            404: ApiNotFoundError,
            409: ApiConflictError,
            422: ApiInvalidError,
            429: ApiBusyError,
        }
        kind = kinds.get(code, ApiBusyError if code >= 500 else ApiError)
        remedies = _POD_REMEDIES if self.target.in_pod else _USER_REMEDIES
        outcome = "was not authenticated" if code == 401 else "failed"
        what = f"{self._describe(method, path)} {outcome}"
        cause = _message_of(response)
        remedy = _QUOTA_REMEDY if _QUOTA_FULL in cause else remedies.get(code, "")
        return kind(what, cause=cause, remedy=remedy, status=code)


def describe_redirect(status: int, headers: Mapping[str, str]) -> str:
    """Describe a redirect without the query of its location, which may hold a login's secrets.

    No redirect is followed, because the credentials are only for the kubeconfig's server.
    """
    location = headers.get("location", "").partition("?")[0]
    return f"the response is a redirect ({status}) to {location or 'no location'}"


def _object_in(response: urllib3.BaseHTTPResponse) -> Object | None:
    """Return the JSON object in the body, or None if there is none. The API server always sends one."""
    try:
        document: object = json.loads(response.data)
    except ValueError:
        return None
    return cast("Object", document) if isinstance(document, dict) else None


def _status_of(response: urllib3.BaseHTTPResponse) -> Object:
    """Return the Status object in an error response, or an empty one if it has none."""
    return _object_in(response) or {}


def _causes_of(response: urllib3.BaseHTTPResponse) -> list[Object]:
    return (_status_of(response).get("details") or {}).get("causes") or []


def _message_of(response: urllib3.BaseHTTPResponse) -> str:
    message = str(_status_of(response).get("message") or response.data[:200].decode(errors="replace").strip())
    # For a rejected eviction, only the causes name the PodDisruptionBudget.
    causes = _causes_of(response) if response.status == 429 else []
    return message + "".join(f" {cause.get('message')}" for cause in causes if cause.get("message"))


def cause_of(error: Exception) -> str:
    """Return the innermost part of a transport error's message, such as "Connection refused"."""
    return re.sub(r"^\[Errno -?\d+\] ", "", str(error).rpartition(": ")[2] or str(error))


def _unreachable(
    target: ApiTarget, error: urllib3.exceptions.HTTPError, timeout: urllib3.Timeout
) -> ApiUnreachableError:
    """Translate the transport error of a request that was sent with `timeout`."""
    proxy = proxy_of(target)
    # The URL of the proxy may contain a password, so only its address is shown.
    route = f", through the proxy {urlsplit(proxy).netloc.rpartition('@')[2]}" if proxy else ""
    server = f"the API server at {target.server} ({target.origin}{route})"
    in_pod = _POD_NETWORK_REMEDY if target.in_pod else ""
    if isinstance(error, urllib3.exceptions.SSLError):
        remedy = next((remedy for pattern, remedy in _TLS_REMEDIES if pattern in str(error) and not in_pod), "")
        return ApiUnreachableError(f"{server} is not trusted", cause=str(error), remedy=remedy)
    # In urllib3, NewConnectionError (such as a refused connection) is a subclass of TimeoutError.
    refused = isinstance(error, urllib3.exceptions.NewConnectionError)
    if isinstance(error, urllib3.exceptions.TimeoutError) and not refused:
        # urllib3 reports a timeout of the TLS handshake as a read timeout. Only its message has the value that applied.
        stated = re.search(r"timeout=(\d+(\.\d+)?)", str(error))
        timeout_s = timeout.total
        if not timeout_s:
            timeout_s = float(stated[1]) if stated else timeout.read_timeout
        return ApiUnreachableError(
            f"{server} did not respond within {timeout_s:g} s",
            remedy=in_pod or "Check that the cluster is running and reachable from here (VPN, firewall, proxy).",
        )
    return ApiUnreachableError(
        f"{server} cannot be reached",
        cause=cause_of(error),
        remedy=in_pod or "Check that the cluster is running and that the kubeconfig context is correct.",
    )
