"""The requests that the product relies on, and the responses that both `FakeApi` and a real API server must give.

`tests/unit/kube/test_fake_api.py` sends them to the first, and `tests/e2e/platform/test_api_contract.py` to the second.
No container runs: the workloads have no replicas, and the Pods are bound to a node that does not exist.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import islice
from typing import Any
from unittest.mock import ANY

import pytest

from tests.support.timeouts import TIMEOUT_S
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.kube.api.objects import Object

#: Placeholders for the namespace, the name of the scenario, and the UID and version of the first object in it.
NAMESPACE, NAME, UID, VERSION = "$namespace", "$name", "$uid", "$version"
ABSENT = object()
DRY_RUN = "?dryRun=All"

MAPS, SECRETS, PODS = (f"/api/v1/namespaces/{NAMESPACE}/{plural}" for plural in ("configmaps", "secrets", "pods"))
SETS, DEPLOYMENTS = (f"/apis/apps/v1/namespaces/{NAMESPACE}/{plural}" for plural in ("statefulsets", "deployments"))
LEASES = f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases"
BUDGETS = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets"
SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
MAP, SECRET, POD, SET, DEPLOYMENT, LEASE, SLICE = (
    f"{collection}/{NAME}" for collection in (MAPS, SECRETS, PODS, SETS, DEPLOYMENTS, LEASES, SLICES)
)


@dataclass(frozen=True)
class Request:
    """A call of the method `verb` of `Api`.

    Attributes:
        status: The HTTP status of the error, or None for a success.
        has: Values of the response, by their dotted paths. For a list, `names` has those of its items.
        options: The method's keyword arguments.
    """

    verb: str
    path: str
    body: Object | None = None
    status: int | None = None
    has: Mapping[str, Any] = field(default_factory=dict)
    options: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Watch:
    """A watch that is open during the remaining requests, and the types of the first events that it receives."""

    path: str
    query: Mapping[str, str]
    events: Sequence[str]


def named(name: str = NAME, **metadata: Any) -> Object:
    return {"metadata": {"name": name, **metadata}}


def config_map(data: Object, **metadata: Any) -> Object:
    return {"apiVersion": "v1", "kind": "ConfigMap", **named(**metadata), "data": data}


def pod(node: str = "no-such-node", **metadata: Any) -> Object:
    spec = {**POD_SPEC, "nodeName": node, "schedulerName": "none"}
    return {**named(labels={"app": NAME}, **metadata), "spec": spec, "status": {"phase": "Running"}}


def memory_patch(size: str) -> Object:
    return {"spec": {"containers": [{"name": "server", "resources": {"limits": {"memory": size}}}]}}


def eviction(**options: Any) -> Object:
    return {"apiVersion": "policy/v1", "kind": "Eviction", **named(), "deleteOptions": options}


def endpoint_slice(address: str) -> Object:
    fields = {"addressType": "IPv4", "endpoints": [{"addresses": [address]}]}
    return {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", **named(), **fields}


def selecting(labels: str, *suffixes: str) -> Request:
    query = {"labelSelector": f"scenario={NAME},{labels}"}
    return Request("items", MAPS, query, has={"names": [f"{NAME}-{suffix}" for suffix in suffixes]})


RESOURCES = {"requests": {"memory": "16Mi"}, "limits": {"memory": "32Mi"}}
POD_SPEC = {"containers": [{"name": "server", "image": "unused", "resources": RESOURCES}]}
SELECTOR = {"matchLabels": {"app": NAME}}
TEMPLATE = {"metadata": {"labels": {"app": NAME}}, "spec": POD_SPEC}
WORKLOAD = {**named(), "spec": {"replicas": 0, "selector": SELECTOR, "template": TEMPLATE}}
RUNNING = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
OTHER_UID = "00000000-0000-0000-0000-000000000000"
CREATE_MAP = Request("create", MAPS, config_map({"a": "1"}))
CREATE_POD = Request("create", PODS, pod())
POD_IS_ALIVE = Request("get", POD, has={"metadata.deletionTimestamp": ABSENT})
FORCE_DELETE_POD = Request("delete", POD, options={"force": True})

SCENARIOS: Mapping[str, Sequence[Request | Watch]] = {
    "creation": [
        Request("create", MAPS, config_map({"a": "1"}), has={"metadata.uid": ANY, "metadata.creationTimestamp": ANY}),
        Request("create", MAPS, config_map({}), 409),
        Request("create", "/api/v1/namespaces/no-such-namespace/configmaps", named(), 404),
        Request("create", MAPS, {"metadata": {"generateName": "any-"}}, has={"metadata.name": ANY}),
        Request("create", MAPS, named("with-version", resourceVersion=VERSION), 500),
        Request("merge", f"{MAPS}/missing", {"data": {"a": "2"}}, 404),
        Request("replace", f"{MAPS}/missing", named("missing"), 404),
    ],
    "validation": [
        Request("create", MAPS, named("Upper_Case"), 422),
        CREATE_MAP,
        Request("merge", MAP, {"metadata": {"labels": {"a": "x" * 64}}}, 422),
        Request("merge", MAP, {"metadata": {"labels": {"a": "b:c"}}}, 422),
        Request("merge", MAP, {"data": {"a": 1}}, 422),
        Request("merge", MAP, {"immutable": True}),
        Request("merge", MAP, {"data": {"a": "2"}}, 422),
        Request("merge", MAP, {"metadata": {"labels": {"a": "b"}}}),
    ],
    "empty-collections": [
        Request("create", MAPS, config_map({"a": "1"}, labels={}, annotations={"a": "1"})),
        Request("merge", MAP, {"data": {"a": None}, "metadata": {"annotations": {"a": None}}}),
        Request("get", MAP, has={"data": ABSENT, "metadata.labels": ABSENT, "metadata.annotations": ABSENT}),
    ],
    "secrets": [
        Request("create", SECRETS, {**named(), "stringData": {"a": "1"}}),
        Request(
            "merge", SECRET, {"stringData": {"b": "2"}}, has={"data": {"a": "MQ==", "b": "Mg=="}, "stringData": ABSENT}
        ),
    ],
    "dry-runs": [
        Request("create", MAPS + DRY_RUN, config_map({"a": "0"}), has={"data.a": "0"}),
        Request("get", MAP, status=404),
        CREATE_MAP,
        Request("create", MAPS + DRY_RUN, config_map({}), 409),
        Request("merge", MAP + DRY_RUN, {"data": {"a": "2"}}, has={"data.a": "2"}),
        Request("replace", MAP + DRY_RUN, config_map({"a": "3"}), has={"data.a": "3"}),
        Request("get", MAP, has={"data.a": "1"}),
        Request("replace", LEASE + DRY_RUN, named()),
        Request("get", LEASE, status=404),
    ],
    "conflicts": [
        CREATE_MAP,
        Request("merge", MAP, {"data": {"a": "1"}}, has={"metadata.resourceVersion": VERSION}),
        Request("replace", MAP, config_map({"b": "2"}, resourceVersion=VERSION), has={"data": {"b": "2"}}),
        Request("replace", MAP, config_map({"b": "3"}, resourceVersion=VERSION), 409),
        Request("merge", MAP, config_map({"b": "3"}, resourceVersion=VERSION), 409),
        Request("get", MAP, has={"data.b": "2", "metadata.uid": UID, "metadata.creationTimestamp": ANY}),
    ],
    "preconditions": [
        CREATE_MAP,
        Request("replace", MAP, named(uid=OTHER_UID), 409),
        Request("merge", MAP, named(uid=OTHER_UID), 422),
        Request("delete", MAP, status=409, options={"uid": OTHER_UID}),
        Request("delete", MAP, options={"uid": UID}),
        Request("get", MAP, status=404),
    ],
    "leases": [
        Request("replace", LEASE, named()),
        Request("replace", LEASE, named(), 422),
        Request("replace", LEASE, {**named(resourceVersion=VERSION), "spec": {"holderIdentity": "a"}}),
        Request("replace", LEASE, {**named(resourceVersion=VERSION), "spec": {"holderIdentity": "b"}}, 409),
        Request("delete", LEASE),
        Request("replace", LEASE, named(uid=UID, resourceVersion=VERSION), 409),
    ],
    "apply": [
        Request("apply", MAP, named(), 400),
        Request("apply", MAP, config_map({"a": "1", "b": "1", "shared": "1"})),
        Request("apply", MAP, config_map({"a": "2"}), 409, options={"manager": "other"}),
        Request("apply", MAP, config_map({"c": "1", "shared": "1"}), options={"manager": "other"}),
        Request("apply", MAP, config_map({"shared": "2"}), 409),
        Request("apply", MAP, config_map({"a": "2"}), has={"data": {"a": "2", "c": "1", "shared": "1"}}),
        Request("apply", MAP, config_map({"a": "2"}, resourceVersion=VERSION), 409),
        Request("merge", MAP, {"data": {"a": "3"}}),
        Request("apply", MAP, config_map({"a": "2"}), 409),
    ],
    "apply-of-a-list": [
        Request("apply", SLICE, endpoint_slice("192.0.2.1")),
        Request("apply", SLICE, endpoint_slice("192.0.2.2"), 409, options={"manager": "other"}),
        Request("apply", SLICE, endpoint_slice("192.0.2.2"), has={"endpoints.0.addresses": ["192.0.2.2"]}),
    ],
    "statefulsets": [
        Request("create", SETS, WORKLOAD, has={"metadata.generation": 1}),
        Request("merge", SET, named(annotations={"a": "1"}, generation=9), has={"metadata.generation": 1}),
        Request("merge", SET + DRY_RUN, {"spec": {"minReadySeconds": 1}}, has={"metadata.generation": 2}),
        Request("merge", SET, {"spec": {"minReadySeconds": 2}}, has={"metadata.generation": 2}),
        Request("merge", SET, {"spec": {"minReadySeconds": 2}}, has={"metadata.generation": 2}),
        Request("merge", SET, {"spec": {"serviceName": "other"}}, 422),
    ],
    "deployments": [
        Request("create", DEPLOYMENTS, {**WORKLOAD, "spec": {**WORKLOAD["spec"], "paused": True}}),
        Request("merge", DEPLOYMENT, named(labels={"a": "1"}), has={"metadata.generation": 1}),
        Request("merge", DEPLOYMENT, named(annotations={"a": "1"}), has={"metadata.generation": 2}),
        Request("merge", DEPLOYMENT, {"spec": {"minReadySeconds": 1}}, has={"metadata.generation": 3}),
    ],
    "subresources": [
        Request("create", PODS, pod(), has={"status.phase": "Pending"}),
        Request("merge", POD, RUNNING, has={"status.phase": "Pending"}),
        Request("merge", f"{POD}/status", RUNNING, has={"status.phase": "Running"}),
        Request("merge_by_name", POD, memory_patch("64Mi"), 422),
        Request(
            "merge_by_name",
            f"{POD}/resize",
            memory_patch("64Mi"),
            has={"spec.containers.0.resources.limits.memory": "64Mi", "spec.containers.0.image": "unused"},
        ),
        FORCE_DELETE_POD,
    ],
    "graceful-deletion": [
        CREATE_POD,
        Request("delete", POD),
        Request("delete", POD),
        Request("get", POD, has={"metadata.deletionTimestamp": ANY, "metadata.deletionGracePeriodSeconds": 30}),
        Request("create", PODS, pod(), 409),
        FORCE_DELETE_POD,
        Request("get", POD, status=404),
    ],
    "deletion-without-containers": [
        Request("create", PODS, pod(node="")),
        Request("delete", POD),
        CREATE_POD,
        Request("merge", f"{POD}/status", {"status": {"phase": "Failed"}}),
        Request("delete", POD),
        Request("get", POD, status=404),
    ],
    "finalizers": [
        Request("create", PODS, pod(finalizers=["example.com/keep"])),
        FORCE_DELETE_POD,
        Request("get", POD, has={"metadata.deletionTimestamp": ANY}),
        Request("merge", POD, {"metadata": {"finalizers": None}}),
        Request("get", POD, status=404),
    ],
    "evictions": [
        Request("create", f"{POD}/eviction", eviction(), 404),
        CREATE_POD,
        Request("merge", f"{POD}/status", RUNNING),
        Request("create", f"{POD}/eviction", eviction(preconditions={"uid": OTHER_UID}), 409),
        Request("create", f"{POD}/eviction", eviction(dryRun=["All"])),
        POD_IS_ALIVE,
        Request("create", f"{POD}/eviction", eviction(preconditions={"uid": UID})),
        Request("get", POD, has={"metadata.deletionTimestamp": ANY, "status.conditions.1.type": "DisruptionTarget"}),
        FORCE_DELETE_POD,
    ],
    "budgets": [
        CREATE_POD,
        Request("merge", f"{POD}/status", RUNNING),
        Request("create", BUDGETS, {**named(), "spec": {"minAvailable": 1, "selector": SELECTOR}}),
        Request("create", f"{POD}/eviction", eviction(), 429),
        Request("create", f"{POD}/eviction", eviction(dryRun=["All"]), 429),
        POD_IS_ALIVE,
        FORCE_DELETE_POD,
    ],
    "selectors": [
        Request("create", MAPS, config_map({}, name=f"{NAME}-a", labels={"scenario": NAME, "role": "a"})),
        Request("create", MAPS, config_map({}, name=f"{NAME}-b", labels={"scenario": NAME, "role": "b"})),
        Request("create", MAPS, config_map({}, name=f"{NAME}-c", labels={"scenario": NAME})),
        selecting("role=a", "a"),
        selecting("role!=a", "b", "c"),
        selecting("role", "a", "b"),
        selecting("!role", "c"),
        selecting("role in (a,b)", "a", "b"),
        selecting("role notin (a,b)", "c"),
        Request("items", MAPS, {"labelSelector": f"scenario={NAME}", "limit": 2}, has={"names": [ANY] * 3}),
        Request(
            "items", MAPS, {"fieldSelector": f"metadata.name={NAME}-b"}, has={"names": [ANY], "items.0.kind": ABSENT}
        ),
        Request("items", MAPS, {"fieldSelector": "data.a=1"}, 400),
        CREATE_POD,
        Request("items", PODS, {"fieldSelector": f"metadata.name={NAME},status.phase!=Failed"}, has={"names": [NAME]}),
        Request("items", PODS, {"fieldSelector": f"metadata.name={NAME},status.phase!=Pending"}, has={"names": []}),
        FORCE_DELETE_POD,
    ],
    "watch-by-name": [
        CREATE_MAP,
        Watch(MAPS, {"fieldSelector": f"metadata.name={NAME}"}, ["ADDED", "MODIFIED", "DELETED"]),
        Request("create", MAPS, named(f"{NAME}-other")),
        Request("merge", MAP, {"data": {"a": "1"}}),
        Request("merge", MAP + DRY_RUN, {"data": {"a": "2"}}),
        Request("merge", MAP, {"data": {"a": "2"}}),
        Request("delete", MAP),
    ],
    "watch-by-label": [
        CREATE_MAP,
        Request("merge", MAP, named(labels={"watched": NAME})),
        Watch(MAPS, {"labelSelector": f"watched={NAME}"}, ["ADDED", "DELETED", "ADDED"]),
        Request("merge", MAP, named(labels={"watched": None})),
        Request("merge", MAP, named(labels={"watched": NAME})),
    ],
    "watch-from-a-version": [
        CREATE_MAP,
        Request("merge", MAP, {"data": {"a": "2"}}),
        Watch(MAPS, {"fieldSelector": f"metadata.name={NAME}", "resourceVersion": VERSION}, ["MODIFIED", "DELETED"]),
        Request("delete", MAP),
    ],
}


def check_scenario(api: Api, namespace: str, name: str) -> None:
    """Send the requests of a scenario, and assert their responses."""
    values = {NAMESPACE: namespace, NAME: name}
    with ExitStack() as watches:
        for step in SCENARIOS[name]:
            if isinstance(step, Watch):
                query = {**_filled(step.query, values), "watch": "true", "timeoutSeconds": int(TIMEOUT_S)}
                stream = watches.enter_context(api.stream(_filled(step.path, values), query, read_timeout_s=TIMEOUT_S))
                types = (json.loads(line)["type"] for line in stream.lines())
                # After the first event, the server has taken its snapshot of the collection.
                assert next(types) == step.events[0], step
                watches.callback(_check_events, types, step.events[1:])
                continue
            metadata = _check_request(api, step, values).get("metadata", {})
            if metadata.get("resourceVersion") and UID not in values:
                values |= {UID: metadata["uid"], VERSION: metadata["resourceVersion"]}


def _check_events(types: Any, expected: Sequence[str]) -> None:
    assert list(islice(types, len(expected))) == expected


def _check_request(api: Api, request: Request, values: Mapping[str, str]) -> Object:
    arguments = _filled([request.path] if request.body is None else [request.path, request.body], values)
    send = getattr(api, request.verb)
    if request.status is not None:
        with pytest.raises(ApiError) as raised:
            send(*arguments, **_filled(request.options, values))
        assert raised.value.status == request.status, f"{request}: {raised.value}"
        return {}
    response = send(*arguments, **_filled(request.options, values))
    if isinstance(response, list):
        response = {"items": response, "names": [item["metadata"]["name"] for item in response]}
    for path, expected in _filled(request.has, values).items():
        actual = response
        for key in path.split("."):
            actual = actual[int(key)] if isinstance(actual, list) else actual.get(key, ABSENT)
        assert (actual is ABSENT, actual) == (expected is ABSENT, expected), f"{path} is {actual} after {request}"
    return response if isinstance(response, dict) else {}


def _filled(value: Any, values: Mapping[str, str]) -> Any:
    """Return a copy in which the placeholders are replaced."""
    if isinstance(value, dict):
        return {key: _filled(one, values) for key, one in value.items()}
    if isinstance(value, list):
        return [_filled(one, values) for one in value]
    for placeholder, text in values.items() if isinstance(value, str) else ():
        value = value.replace(placeholder, text)
    return value
