"""An in-process Kubernetes API server that keeps its objects in a dictionary and serves real HTTP.

It implements what the product uses: objects and collections with resourceVersion and UID, merge patches, preconditions,
label and field selectors, pagination, watches and discovery.
"""

import base64
import json
import re
import socket
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

from valkeyctl.kube.api.client import READ_TIMEOUT_S

Object = dict[str, Any]
Fault = Callable[[str, str], int | float | None]

USERNAME = "on-call"
DISCOVERY: dict[str, list[tuple[str, str]]] = {
    "v1": [
        ("configmaps", "ConfigMap"),
        ("secrets", "Secret"),
        ("services", "Service"),
        ("events", "Event"),
        ("pods", "Pod"),
        ("persistentvolumeclaims", "PersistentVolumeClaim"),
        ("serviceaccounts", "ServiceAccount"),
        ("resourcequotas", "ResourceQuota"),
        ("limitranges", "LimitRange"),
    ],
    "apps/v1": [("statefulsets", "StatefulSet")],
    "batch/v1": [("jobs", "Job")],
    "coordination.k8s.io/v1": [("leases", "Lease")],
}
_PATH = re.compile(
    r"/(?:api/v1|apis/[^/]+/[^/]+)(?:/namespaces/(?P<namespace>[^/]+))?/(?P<plural>[a-z]+)(?:/(?P<name>[^/]+))?$"
)


def kubeconfig_for(server: str, cluster: Object | None = None, **user: Any) -> str:
    """Return the contents of a kubeconfig with further fields in its cluster entry, and those of its user entry."""
    return json.dumps(
        {
            "current-context": "fake",
            "contexts": [{"name": "fake", "context": {"cluster": "fake", "user": "fake"}}],
            "clusters": [{"name": "fake", "cluster": {"server": server, **(cluster or {})}}],
            "users": [{"name": "fake", "user": user}],
        }
    )


class FakeApi:
    """A fake API server that listens at `url`.

    Attributes:
        objects: The stored objects, by path.
        logs: The log of each Pod, by the Pod's path. It is served whole, whatever the request's options.
        seen: Each request, as (method, path).
        fault: Called with the method and path of each request. An int is returned as the error status, a float delays a
            non-watch request by that many seconds, and None has no effect.
        throttle: Called like `fault`, but before it. A string rejects the request with 429 and that `Retry-After`.
        gateway: Called before `throttle`. A status and headers are returned with an empty body, in place of a response.
        finalizers: Paths of objects that only get a `deletionTimestamp` when deleted.
        stranded: UIDs of Pods without a kubelet, which only a forced deletion removes.
        budget: Maps a Pod's path to the reason why its eviction is refused, or to "" to allow it.
        admission: Maps the old and new object to the reason why an update or its dry run is refused, or to "".
        compacted: Watches that start at or below this resourceVersion get 410 Gone.
        cut: Increment this to end all open watches.
        stalled: Whether watches stay open, but lose their events.
    """

    def __init__(self) -> None:  # noqa: C901 - includes the methods of the request handler
        self.objects: dict[str, Object] = {}
        self.logs: dict[str, str] = {}
        self.seen: list[tuple[str, str]] = []
        self.headers: list[dict[str, str]] = []
        self.fault: Fault = lambda _method, _path: None
        self.throttle: Callable[[str, str], str | None] = lambda _method, _path: None
        self.gateway: Callable[[str, str], tuple[int, dict[str, str]] | None] = lambda _method, _path: None
        self.revoked_tokens: set[str] = set()
        self.denied_verbs: set[str] = set()
        self.finalizers: set[str] = set()
        self.stranded: set[str] = set()
        self.budget: Callable[[str], str] = lambda _path: ""
        self.admission: Callable[[Object, Object], str] = lambda _known, _changed: ""
        self._version = 0
        self._connections: list[socket.socket] = []
        self.compacted = 0
        self.cut = 0
        self.stalled = False
        self._changes: list[tuple[int, str, Object]] = []
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        api = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True  # Otherwise each body waits 40 ms for the ACK of its headers.

            def setup(self) -> None:
                api._connections.append(self.request)
                super().setup()

            def answer(self) -> None:
                length = int(self.headers.get("Content-Length") or 0)
                body = json.loads(self.rfile.read(length)) if length else None
                api.seen.append((self.command, self.path))
                api.headers.append({key.lower(): value for key, value in self.headers.items()})
                if intercepted := api.gateway(self.command, self.path):
                    self.send_response(intercepted[0])
                    for name, value in {**intercepted[1], "Content-Length": "0"}.items():
                        self.send_header(name, value)
                    self.end_headers()
                    return
                if retry_after := api.throttle(self.command, self.path):
                    self.send(429, b"Too many requests, please try again later.\n", "text/plain", retry_after)
                    return
                if self.command == "GET" and "watch=true" in self.path:
                    self.watch()
                    return
                pod, is_log, _ = self.path.partition("/log?")
                if is_log and pod in api.logs and api.fault(self.command, self.path) is None:
                    self.send(200, api.logs[pod].encode(), "text/plain")
                    return
                revoked = self.headers.get("Authorization", "").removeprefix("Bearer ") in api.revoked_tokens
                status, answer = api._status(401, "revoked") if revoked else api.serve(self.command, self.path, body)
                if "as=PartialObjectMetadataList" in self.headers.get("Accept", "") and "items" in answer:
                    answer = {**answer, "items": [{"metadata": item["metadata"]} for item in answer["items"]]}
                self.send_json(status, answer)

            def send_json(self, status: int, answer: Object) -> None:
                retry_after = str((answer.get("details") or {}).get("retryAfterSeconds", ""))
                self.send(status, json.dumps(answer).encode(), "application/json", retry_after)

            def send(self, status: int, data: bytes, content_type: str, retry_after: str = "") -> None:
                self.send_response(status)
                if retry_after:
                    self.send_header("Retry-After", retry_after)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def watch(self) -> None:
                parts = urlsplit(self.path)
                query = {key: values[0] for key, values in parse_qs(parts.query).items()}
                injected = api.fault(self.command, self.path)
                if isinstance(injected, int):
                    self.send_json(*api._status(injected, "played"))
                    return
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Transfer-Encoding", "chunked")
                self.end_headers()
                with suppress(OSError):
                    for event in api.events(parts.path, query):
                        line = json.dumps(event).encode() + b"\n"
                        self.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))
                    self.wfile.write(b"0\r\n\r\n")

            do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = answer  # noqa: N815 - names required by http.server

            def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - inherited signature
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self._server.socket.listen(128)  # With the default of 5, further parallel connections wait for a second.
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
        self._thread.start()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._server.server_address[1]}"

    @property
    def kubeconfig(self) -> str:
        """Return the contents of a kubeconfig for this server."""
        return kubeconfig_for(self.url, token="not-so-secret-token")  # noqa: S106 - made up

    def close(self) -> None:
        """Stop the server and shut down its open connections. Idempotent."""
        self.cut += 1
        self._server.shutdown()
        self._server.server_close()
        for connection in self._connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def requiring_together(self, *parts: str) -> Generator[None]:
        """Assert that requests with each of these `parts` in their path are in flight at one time during the block."""
        awaited = set(parts)
        barrier = threading.Barrier(len(parts), timeout=READ_TIMEOUT_S / 2)

        def hold(_method: str, path: str) -> None:
            with self._lock:
                matched = {part for part in awaited if part in path}
                awaited.difference_update(matched)
            if matched:
                barrier.wait()

        self.fault = hold
        yield
        assert not awaited, f"not requested: {awaited}"
        assert not barrier.broken, "the requests were sent one after the other"

    def put(self, path: str, body: Object) -> Object:
        """Store an object directly, as if another client had written it, and return it."""
        with self._lock:
            match = _PATH.match(path)
            assert match is not None, path
            metadata = body.setdefault("metadata", {})
            metadata.setdefault("name", match["name"])
            if match["namespace"]:
                metadata.setdefault("namespace", match["namespace"])
            metadata.setdefault("uid", str(uuid.uuid4()))
            self._version += 1
            metadata["resourceVersion"] = str(self._version)
            if "stringData" in body:
                data = {k: base64.b64encode(v.encode()).decode() for k, v in body.pop("stringData").items()}
                body["data"] = {**(body.get("data") or {}), **data}
            self._record_event("MODIFIED" if path in self.objects else "ADDED", path, body)
            self.objects[path] = body
            return body

    def remove(self, path: str) -> None:
        """Delete an object directly, as if another client had deleted it. A Pod's dependents go with it."""
        with self._lock:
            self._version += 1
            stored = self.objects.pop(path)
            self._record_event(
                "DELETED", path, {**stored, "metadata": stored["metadata"] | {"resourceVersion": str(self._version)}}
            )
            for dependent, body in list(self.objects.items()) if "/pods/" in path else ():
                if [one.get("uid") for one in body["metadata"].get("ownerReferences") or ()] == [
                    stored["metadata"].get("uid", "")
                ]:
                    self.remove(dependent)

    def endpoints(self, service: str) -> list[Object]:
        """Return the endpoints in all EndpointSlices of a Service, as kube-proxy combines them."""
        with self._lock:
            stored = [body for _, body in sorted(self.objects.items())]
        slices = (one for one in stored if _matches_labels(one, f"kubernetes.io/service-name={service}"))
        return [entry for one in slices for entry in one.get("endpoints") or ()]

    def endpoint_pods(self, service: str) -> tuple[str, ...]:
        """Return the names of the Pods behind a Service."""
        return tuple(entry["targetRef"]["name"] for entry in self.endpoints(service))

    def events(self, collection: str, query: dict[str, str]) -> Iterator[Object]:
        """Yield the watch events of a collection until the watch times out or `cut` changes."""
        selected = query.get("fieldSelector")
        labels = query.get("labelSelector")
        until = time.monotonic() + int(query["timeoutSeconds"])
        with self._lock:
            cut, after = self.cut, int(query.get("resourceVersion") or 0)
            matches = self._list(collection, query)[1]["items"]
            known = {item["metadata"]["name"] for item in matches}
            if not after:
                after = self._version
                current: list[Object] = [{"type": "ADDED", "object": item} for item in matches]
            elif after <= self.compacted:
                current = [{"type": "ERROR", "object": self._status(410, "too old resource version", "Expired")[1]}]
            else:
                current = []
        yield from current
        while time.monotonic() < until and self.cut == cut:
            with self._lock:
                if after == self._version:
                    self._changed.wait(0.05)
                    continue
                new_events = [
                    e for version, path, e in self._changes if version > after and path.startswith(f"{collection}/")
                ]
                after = self._version
            for event in () if self.stalled else new_events:
                item = event["object"]
                name = item["metadata"]["name"]
                if _matches_fields(item, selected) and _matches_labels(item, labels):
                    known.add(name)
                    yield event
                elif name in known:
                    known.remove(name)
                    yield {"type": "DELETED", "object": item}

    @property
    def now(self) -> int:
        """Return the latest resourceVersion."""
        return self._version

    def since(self, version: int, path: str) -> list[Object]:
        """Return the state of the object at `path` after each write since resourceVersion `version`."""
        with self._lock:
            return [
                event["object"]
                for changed_at, changed_path, event in self._changes
                if changed_at > version and changed_path == path
            ]

    def _record_event(self, kind: str, path: str, body: Object) -> None:
        self._changes.append((self._version, path, {"type": kind, "object": body}))
        self._changed.notify_all()

    def serve(self, method: str, target: str, body: Object | None) -> tuple[int, Object]:
        injected = self.fault(method, target)
        if isinstance(injected, float):
            time.sleep(injected)
        elif injected is not None:
            return self._status(injected, "played")
        parts = urlsplit(target)
        query = {key: values[0] for key, values in parse_qs(parts.query).items()}
        with self._lock:
            if method == "POST" and parts.path.endswith("/eviction"):
                return self._evict(parts.path.removesuffix("/eviction"), body or {})
            if body and parts.path.endswith("/selfsubjectaccessreviews"):
                return 201, {"status": {"allowed": body["spec"]["resourceAttributes"]["verb"] not in self.denied_verbs}}
            if parts.path.endswith("/selfsubjectreviews"):
                return 201, {"status": {"userInfo": {"username": USERNAME}}}
            created = self._create_by_name(method, parts.path, query, body or {})
            return created or self._discover(parts.path) or self._dispatch(method, parts.path, query, body)

    def _dispatch(self, method: str, path: str, query: dict[str, str], body: Object | None) -> tuple[int, Object]:
        match = _PATH.match(path)
        if match is None:
            return self._status(404, f"no path {path}")
        namespace = match["namespace"]
        known_namespaces = {p.rpartition("/")[2] for p in self.objects if p.rpartition("/")[0] == "/api/v1/namespaces"}
        if method == "POST":
            if namespace and f"/api/v1/namespaces/{namespace}" not in self.objects and known_namespaces:
                return self._status(404, f'namespaces "{namespace}" not found')
            assert body is not None
            full = f"{path}/{body['metadata']['name']}"
            if full in self.objects:
                return self._status(409, "exists", "AlreadyExists")
            return 201, self.put(full, body)
        if match["name"] is None:
            return self._list(path, query)
        return self._serve_object(method, path, body, dry="dryRun" in query)

    def _evict(self, path: str, body: Object) -> tuple[int, Object]:
        refusal = self.budget(path)
        if refusal and path in self.objects:
            status = self._status(429, "Cannot evict pod as it would violate the pod's disruption budget.")[1]
            cause = {"reason": "DisruptionBudget", "message": refusal}
            # The real server sets the delay only while the budget's status is out of date.
            return 429, {**status, "reason": "TooManyRequests", "details": {"causes": [cause], "retryAfterSeconds": 10}}
        options: Object = body.get("deleteOptions") or {}
        return self._serve_object("GET" if options.get("dryRun") else "DELETE", path, options)

    def _serve_object(self, method: str, path: str, body: Object | None, *, dry: bool = False) -> tuple[int, Object]:
        stored = self.objects.get(path)
        if stored is None:
            return self._status(404, f"{path} not found", "NotFound")
        if method == "GET":
            return 200, stored
        if method == "DELETE":
            preconditions = (body or {}).get("preconditions") or {}
            if preconditions.get("uid", stored["metadata"]["uid"]) != stored["metadata"]["uid"]:
                return self._status(409, "another uid", "Conflict")
            awaits_kubelet = stored["metadata"]["uid"] in self.stranded and (body or {}).get("gracePeriodSeconds") != 0
            if path in self.finalizers or awaits_kubelet:
                stored["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
            else:
                self.remove(path)
            return 200, stored
        assert body is not None
        expected_version = body.get("metadata", {}).get("resourceVersion")
        if expected_version and expected_version != stored["metadata"]["resourceVersion"]:
            return self._status(409, "the object has been modified", "Conflict")
        merged = body if method == "PUT" else _merged(stored, body)
        merged["metadata"] = {**merged["metadata"], "uid": stored["metadata"]["uid"]}
        refusal = self.admission(stored, merged)
        written = merged if dry or refusal else self.put(path, merged)
        return self._status(403, refusal, "Forbidden") if refusal else (200, written)

    def _create_by_name(self, method: str, path: str, query: dict[str, str], body: Object) -> tuple[int, Object] | None:
        """Handle creation by server-side apply, or by PUT for a Lease. Return None for other requests.

        A PUT that carries the UID of a deleted Lease conflicts instead of recreating it.
        """
        if method == "PATCH" and "fieldManager" in query and path not in self.objects:
            return 201, self.put(path, body)
        if "fieldManager" in query and self.objects.get(path, {}).get("endpoints") not in (None, body.get("endpoints")):
            return self._status(409, "conflict with another field manager: .endpoints", "Conflict")
        if method != "PUT" or "/leases/" not in path:
            return None
        metadata: Object = body["metadata"]
        if path in self.objects:
            message = "metadata.resourceVersion: must be specified for an update"
            return None if metadata.get("resourceVersion") else self._status(422, message, "Invalid")
        if metadata.get("uid"):
            return self._status(409, "Precondition failed: UID in precondition", "Conflict")
        return 201, self.put(path, body)

    def _list(self, path: str, query: dict[str, str]) -> tuple[int, Object]:
        items = [o for p, o in sorted(self.objects.items()) if p.rpartition("/")[0] == path]
        items = [
            o
            for o in items
            if _matches_labels(o, query.get("labelSelector")) and _matches_fields(o, query.get("fieldSelector"))
        ]
        start, limit = int(query.get("continue") or 0), int(query.get("limit") or 0) or len(items)
        more = {"continue": str(start + limit)} if start + limit < len(items) else {}
        return 200, {"metadata": more, "items": items[start : start + limit]}

    def _discover(self, path: str) -> tuple[int, Object] | None:
        if path == "/apis":
            groups: dict[str, list[Object]] = {}
            for version in (version for version in DISCOVERY if version != "v1"):
                groups.setdefault(version.partition("/")[0], []).append({"groupVersion": version})
            return 200, {"groups": [{"name": n, "versions": v, "preferredVersion": v[0]} for n, v in groups.items()]}
        for version, kinds in DISCOVERY.items():
            if path == (f"/api/{version}" if version == "v1" else f"/apis/{version}"):
                verbs = ["list", "delete"]
                listed = [{"name": n, "kind": k, "namespaced": True, "verbs": verbs} for n, k in kinds]
                return 200, {"resources": listed}
        return None

    @staticmethod
    def _status(code: int, message: str, reason: str = "") -> tuple[int, Object]:
        return code, {"kind": "Status", "message": message, "reason": reason, "code": code}


def _merged(known: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    result = dict(known) if isinstance(known, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = _merged(result.get(key), value)
    return result


def _matches_labels(item: Object, selector: str | None) -> bool:
    labels = item["metadata"].get("labels") or {}
    if one_of := re.fullmatch(r"(\S+) in \((.*)\)", selector or ""):
        return labels.get(one_of[1]) in one_of[2].split(",")
    for term in (selector or "").split(","):
        key, has_value, value = term.partition("=")
        if key.startswith("!"):
            if key[1:] in labels:
                return False
        elif key and (key not in labels or (has_value and labels[key] != value)):
            return False
    return True


def _matches_fields(item: Object, selector: str | None) -> bool:
    for term in (selector or "").split(","):
        path, has_value, value = term.partition("=")
        actual: Any = item
        for part in path.removesuffix("!").split(".") if has_value else []:
            actual = (actual or {}).get(part)
        if isinstance(actual, bool):
            actual = str(actual).lower()
        if has_value and (actual == value) == path.endswith("!"):
            return False
    return True
