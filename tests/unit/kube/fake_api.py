"""An in-process Kubernetes API server that keeps its objects in a dictionary and serves real HTTP.

It implements what the product uses, and `api_contract.py` has the requests that it must answer like a real server.
It has no controllers: a test acts as one, with `put`, `patch`, `remove`, `stop_deleted_pods` and `observe_workloads`.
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

from tests.unit.kube import api_rules as rules
from tests.unit.kube.api_rules import RejectedError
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
    r"/(?:api/v1|apis/[^/]+/[^/]+)(?:/namespaces/(?P<namespace>[^/]+))?/(?P<plural>[a-z]+)"
    r"(?:/(?P<name>[^/]+)(?:/(?P<subresource>status|resize|eviction))?)?$"
)
_BUILT_IN = re.compile(r"/api/|/apis/([a-z]+|[a-z.]+\.k8s\.io)/")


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
        self.stranded: set[str] = set()
        self.budget: Callable[[str], str] = lambda _path: ""
        self.admission: Callable[[Object, Object], str] = lambda _known, _changed: ""
        self._version = 0
        #: The fields of the last server-side apply, by the object's UID and the field manager.
        self._applied: dict[str, dict[str, rules.Fields]] = {}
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
        """Store an object as it is, with its status and generation, as if others had written it, and return it."""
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

    def patch(self, path: str, patch: Object) -> None:
        """Merge a patch into an object like `put`, also into the fields that no client can write."""
        with self._lock:
            self.put(path, rules.merged(self.objects[path], {"metadata": {}, **patch}))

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

    def is_alive(self, path: str) -> bool:
        """Return whether an object exists and is not terminating, as a deleted Pod is at first."""
        return path in self.objects and "deletionTimestamp" not in self.objects[path]["metadata"]

    def stop_deleted_pods(self) -> None:
        """Act as the kubelets, which confirm the deletion of each Pod that is not `stranded`."""
        with self._lock:
            for path, item in list(self.objects.items()):
                metadata = item["metadata"]
                if metadata.get("deletionGracePeriodSeconds") and metadata["uid"] not in self.stranded:
                    self._store(path, rules.terminating("pods", item, {"gracePeriodSeconds": 0}))

    def observe_workloads(self) -> None:
        """Act as the controllers of StatefulSets and Deployments, which report the generation that they have seen."""
        with self._lock:
            for path, item in list(self.objects.items()):
                generation = item["metadata"].get("generation")
                if generation and path.startswith("/apis/apps/"):
                    self._store(path, rules.merged(item, {"status": {"observedGeneration": generation}}))

    def endpoints(self, service: str) -> list[Object]:
        """Return the endpoints in all EndpointSlices of a Service, as kube-proxy combines them."""
        with self._lock:
            stored = [body for _, body in sorted(self.objects.items())]
        query = {"labelSelector": f"kubernetes.io/service-name={service}"}
        slices = (one for one in stored if rules.matches(one, query))
        return [entry for one in slices for entry in one.get("endpoints") or ()]

    def endpoint_pods(self, service: str) -> tuple[str, ...]:
        """Return the names of the Pods behind a Service."""
        return tuple(entry["targetRef"]["name"] for entry in self.endpoints(service))

    def events(self, collection: str, query: dict[str, str]) -> Iterator[Object]:
        """Yield the watch events of a collection until the watch times out or `cut` changes."""
        until = time.monotonic() + int(query["timeoutSeconds"])
        with self._lock:
            cut, after = self.cut, int(query.get("resourceVersion") or 0)
            matches = self._matching(collection, query)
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
                if rules.matches(item, query):
                    has_entered = event["type"] == "MODIFIED" and name not in known
                    known.add(name)
                    yield {**event, "type": "ADDED"} if has_entered else event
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
            if body and parts.path.endswith("/selfsubjectaccessreviews"):
                return 201, {"status": {"allowed": body["spec"]["resourceAttributes"]["verb"] not in self.denied_verbs}}
            if parts.path.endswith("/selfsubjectreviews"):
                return 201, {"status": {"userInfo": {"username": USERNAME}}}
            try:
                return self._discover(parts.path) or self._dispatch(method, parts.path, query, body or {})
            except RejectedError as error:
                return self._status(error.code, str(error), error.reason)

    def _dispatch(self, method: str, path: str, query: dict[str, str], body: Object) -> tuple[int, Object]:
        match = _PATH.match(path)
        if match is None:
            raise RejectedError(404, f"no path {path}")
        subresource = match["subresource"] or ""
        path = path.removesuffix(f"/{subresource}")
        is_dry_run = "dryRun" in query
        if match["name"] is None:
            return self._post(path, body, dry=is_dry_run) if method == "POST" else self._list(path, query)
        if method == "PATCH" and "fieldManager" in query:
            return self._apply(path, body, query["fieldManager"], dry=is_dry_run)
        if method == "PUT":
            return self._replace(path, body, subresource, dry=is_dry_run)
        return self._serve_object(method, path, body, subresource, dry=is_dry_run)

    def _serve_object(self, method: str, path: str, body: Object, subresource: str, *, dry: bool) -> tuple[int, Object]:
        stored = self._existing(path)
        if method == "GET":
            return 200, stored
        if subresource == "eviction":
            return self._evict(path, body.get("deleteOptions") or {})
        if method == "DELETE":
            return 200, self._store(path, rules.terminating(_plural(path), stored, body), dry="dryRun" in body)
        patched = rules.resized(stored, body) if subresource == "resize" else rules.merged(stored, body)
        return self._update(path, patched, subresource, dry=dry)

    def _existing(self, path: str) -> Object:
        if path not in self.objects:
            raise RejectedError(404, f"{path} not found", "NotFound")
        return self.objects[path]

    def _post(self, collection: str, body: Object, *, dry: bool) -> tuple[int, Object]:
        metadata = body["metadata"]
        if metadata.get("resourceVersion") and not dry:
            raise RejectedError(500, "resourceVersion should not be set on objects to be created")
        name = metadata.get("name") or f"{metadata['generateName'][:58]}{uuid.uuid4().hex[:5]}"
        return self._create(f"{collection}/{name}", body, dry=dry)

    def _create(self, path: str, body: Object, *, dry: bool) -> tuple[int, Object]:
        match = _PATH.match(path)
        assert match is not None, path
        namespace = match["namespace"]
        # Most tests store no Namespace, and then every namespace exists.
        has_namespaces = any(known.rpartition("/")[0] == "/api/v1/namespaces" for known in self.objects)
        if namespace and has_namespaces and f"/api/v1/namespaces/{namespace}" not in self.objects:
            raise RejectedError(404, f'namespaces "{namespace}" not found')
        identity = {"name": match["name"], "namespace": namespace}
        item = rules.created(match["plural"], rules.merged(body, {"metadata": identity}))
        if path in self.objects:
            raise RejectedError(409, "exists", "AlreadyExists")
        return 201, item if dry else self.put(path, item)

    def _replace(self, path: str, body: Object, subresource: str, *, dry: bool) -> tuple[int, Object]:
        metadata: Object = body["metadata"]
        is_lease = _plural(path) == "leases"
        known = self.objects.get(path, {"metadata": {}}) if is_lease else self._existing(path)
        # The UID of a deleted Lease conflicts too. Without one, the request creates the Lease.
        if metadata.get("uid") and metadata["uid"] != known["metadata"].get("uid"):
            raise RejectedError(409, "Precondition failed: UID in precondition", "Conflict")
        if path not in self.objects:
            return self._create(path, body, dry=dry)
        if is_lease and not metadata.get("resourceVersion"):
            raise RejectedError(422, "metadata.resourceVersion: must be specified for an update", "Invalid")
        return self._update(path, body, subresource, dry=dry)

    def _apply(self, path: str, body: Object, manager: str, *, dry: bool) -> tuple[int, Object]:
        if not body.get("apiVersion") or not body.get("kind"):
            raise RejectedError(400, "invalid object type", "BadRequest")
        if stored := self.objects.get(path):
            others = dict(self._applied.get(stored["metadata"]["uid"], {}))
            earlier = others.pop(manager, {})
            status, item = self._update(path, rules.applied(stored, body, earlier, others.values()), dry=dry)
        else:
            status, item = self._create(path, body, dry=dry)
        if not dry:
            self._applied.setdefault(item["metadata"]["uid"], {})[manager] = rules.fields_of(rules.decoded(body))
        return status, item

    def _update(self, path: str, body: Object, subresource: str = "", *, dry: bool) -> tuple[int, Object]:
        stored = self.objects[path]
        if refusal := self.admission(stored, body):
            raise RejectedError(403, refusal, "Forbidden")
        return 200, self._store(path, rules.updated(_plural(path), stored, body, subresource), dry=dry)

    def _evict(self, path: str, options: Object) -> tuple[int, Object]:
        if refusal := self.budget(path):
            status = self._status(429, "Cannot evict pod as it would violate the pod's disruption budget.")[1]
            cause = {"reason": "DisruptionBudget", "message": refusal}
            # The real server sets the delay only while the budget's status is out of date.
            return 429, {**status, "reason": "TooManyRequests", "details": {"causes": [cause], "retryAfterSeconds": 10}}
        pod = rules.terminating("pods", self.objects[path], options)
        evicted = {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}
        others = [one for one in pod.get("status", {}).get("conditions") or () if one["type"] != evicted["type"]]
        self._store(path, rules.merged(pod, {"status": {"conditions": [*others, evicted]}}), dry="dryRun" in options)
        return self._status(201, "evicted")

    def _store(self, path: str, item: Object, *, dry: bool = False) -> Object:
        """Store the new state of an existing object, and return it. Only a change gets a new resourceVersion."""
        if dry or item == self.objects[path]:
            return item
        if rules.is_finalized(item):
            self.remove(path)
            return item
        return self.put(path, {**item, "metadata": dict(item["metadata"])})

    def _matching(self, collection: str, query: dict[str, str]) -> list[Object]:
        stored = (item for path, item in sorted(self.objects.items()) if path.rpartition("/")[0] == collection)
        return [item for item in stored if rules.matches(item, query)]

    def _list(self, path: str, query: dict[str, str]) -> tuple[int, Object]:
        rules.require_selectable(_plural(path), query)
        items = self._matching(path, query)
        start, limit = int(query.get("continue") or 0), int(query.get("limit") or 0) or len(items)
        more = {"continue": str(start + limit)} if start + limit < len(items) else {}
        page = items[start : start + limit]
        if _BUILT_IN.match(path):
            # Only the items of custom resources have their type.
            page = [{key: value for key, value in item.items() if key not in {"apiVersion", "kind"}} for item in page]
        return 200, {"metadata": more, "items": page}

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


def _plural(path: str) -> str:
    match = _PATH.match(path)
    assert match is not None, path
    return match["plural"]
