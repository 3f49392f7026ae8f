"""The formats that outlive a release, each with its real writer and reader, and the names that must stay (ADR 31)."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import MISSING, dataclass, fields, is_dataclass, replace
from enum import EnumType
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Literal, get_args, get_origin, get_type_hints
from unittest import mock

from tests.golden.render import record_config
from tests.unit.agent.environments import environment
from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.pickles import CHECKOUT, pickled_paths
from valkeyctl.agent import http
from valkeyctl.agent.failover.lease import peers as lease_peers
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.api import PATH, PeerApi
from valkeyctl.agent.source.report import SourceReport
from valkeyctl.backup import manifest
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.auth import system_secret
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.model import Member
from valkeyctl.kube import labels
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases import primary, reconcile
from valkeyctl.kube.leases.holder import Holder
from valkeyctl.kube.records import desired_state, status
from valkeyctl.kube.records.delegation import Delegation, DelegationResult, PromotionRequest
from valkeyctl.kube.records.desired_state import KEY, DesiredState, parse_desired_state, render_desired_state
from valkeyctl.kube.records.follow import FollowAnswer, FollowRequest
from valkeyctl.kube.records.history import HistoryEntry
from valkeyctl.kube.records.overrides import Overrides
from valkeyctl.kube.records.serialization import decode, encode
from valkeyctl.operations.inputs.props import input_keys
from valkeyctl.operations.steps import teardown
from valkeyctl.version import VERSION

INSTANCE, TIME, NONCE = "sessions", "2026-11-30T03:00:00.000Z", "0" * 32
SENDER, RECEIVER = Member(0, 1), Member(0, 0)
#: Values for the fields that validate more than their type, by field name.
VALID = {
    "expires": TIME,
    "file": "shard-0.rdb",
    "hosts": ("sentinel:26379",),
    "instance": INSTANCE,
    "keep_until": TIME,
    "layout": {"s0": "0-8191", "s1": "8192-16383"},
    "release": VERSION,
    "started_at": TIME,
    "time": TIME,
}


def example(kind: Any, name: str = "", default: object = None) -> Any:
    """Return a value of the type `kind` in which every field is set, so that a sample includes new fields."""
    origin, arguments = get_origin(kind), get_args(kind)
    scalars = {str: name, int: 2, float: 1.5, bool: default is not True, Member: SENDER, SlotSet: SlotSet.parse("0-9")}
    if name in VALID or kind in scalars:
        return VALID.get(name, scalars.get(kind))
    if is_dataclass(kind):
        types = get_type_hints(kind)
        return kind(**{one.name: example(types[one.name], one.name, one.default) for one in fields(kind)})
    if isinstance(kind, EnumType) or origin is Literal:
        return next(choice for choice in arguments or kind if choice != default)
    first = example(arguments[0], name, default)
    if origin is Mapping:
        return {first: example(arguments[1], name)}
    return (first,) if origin in (tuple, Sequence) else first


@dataclass(frozen=True)
class Format:
    """An example of a record, and the conversions between such records and the JSON value of their sample."""

    value: Any
    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


def _record(kind: type) -> Format:
    return Format(example(kind), encode, lambda sample: decode(kind, sample))


def _desired_state(**topology: Any) -> Format:
    return Format(
        replace(example(DesiredState), **topology),
        lambda state: json.loads(render_desired_state(state)),
        lambda sample: parse_desired_state({"data": {KEY: json.dumps(sample)}}, INSTANCE),
    )


def _write_status(value: status.InstanceStatus) -> dict[str, str]:
    """Return both ConfigMaps' data after `write_status`, and after `write_<field>` for the fields that it omits."""
    with closing(FakeApi()) as fake:
        api = connect(fake.kubeconfig, None)
        status.ensure_status(api, "valkey", INSTANCE, "", initial={"history": json.dumps(encode(value.shard_ages))})
        status.write_status(api, "valkey", INSTANCE, "", value)
        fake.put(jobs := f"/api/v1/namespaces/valkey/configmaps/{INSTANCE}-backup-status", {})
        for field in fields(value):
            writer = getattr(status, f"write_{field.name}", None)
            if writer and not field.compare and getattr(value, field.name):
                writer(api, "valkey", INSTANCE, getattr(value, field.name))
        own = fake.objects[f"/api/v1/namespaces/valkey/configmaps/{INSTANCE}-status"]["data"]
        return own | fake.objects[jobs]["data"]


def _write_manifest(value: manifest.Manifest) -> dict[str, Any]:
    with TemporaryDirectory() as folder:
        manifest.write_manifest(DirectoryStorage(Path(folder)), value)
        return {file.name: json.loads(file.read_text()) for file in Path(folder, value.name).iterdir()}


def _read_manifest(files: Mapping[str, Any]) -> manifest.Manifest:
    with TemporaryDirectory() as folder:
        Path(folder, "name").mkdir()
        for name, document in files.items():
            Path(folder, "name", name).write_text(json.dumps(document))
        return find_backup(DirectoryStorage(Path(folder)), "name")


def _peer_messages(path: str, topic: str) -> Format:
    sender, receiver = (
        PeerApi(environment(member, "10.0.0.1"), lambda: (b"password",), path, topic) for member in (SENDER, RECEIVER)
    )

    def write(value: MemberStatus) -> list[dict[str, Any]]:
        messages = sender.build_request(RECEIVER, NONCE, value), sender.build_response(RECEIVER, NONCE, value)
        return [{**vars(message), "body": message.body.decode()} for message in messages]

    def read(sample: list[dict[str, Any]]) -> MemberStatus:
        request, response = ({**message, "body": message["body"].encode()} for message in sample)
        _, nonce = receiver.verify_request(http.Request(**request))
        return receiver.verify_response(SENDER, nonce, http.Response(**response))

    return Format(example(MemberStatus), write, read)


def _write_lease(lease: primary.PrimaryLease) -> dict[str, Any]:
    assert lease.holder is not None
    with mock.patch.object(primary, "timestamp", return_value=TIME):
        return primary.with_holder(
            replace(lease, body={}), lease.holder, candidates=lease.candidates, previous_holder=lease.previous_holder
        )


_HOLDER = example(primary.HolderIdentity)
FORMATS = {
    "backup manifest": Format(example(manifest.Manifest), _write_manifest, _read_manifest),
    "desired state of a cluster": _desired_state(architecture="cluster", replication=None),
    "desired state of a replication group": _desired_state(architecture="failover", shards=1, cluster=None),
    "status": Format(example(status.InstanceStatus), _write_status, lambda data: status.parse_status({"data": data})),
    "overrides": _record(Overrides),
    "history entry": _record(HistoryEntry),
    "peer status": _peer_messages(PATH, ""),
    "peer Lease exchange": _peer_messages(lease_peers.PATH, lease_peers.TOPIC),
    "primary Lease": Format(
        primary.PrimaryLease(INSTANCE, _HOLDER, _HOLDER, frozenset({SENDER, RECEIVER})),
        _write_lease,
        lambda body: primary.parse_primary_lease(body, INSTANCE),
    ),
    "reconcile Lease holder": _record(Holder),
    "follow request": _record(FollowRequest),
    "follow answer": _record(FollowAnswer),
    "source report": _record(SourceReport),
    "switchover request": Format(
        example(Delegation), lambda one: one.signed(b"key"), lambda body: Delegation.verified(body.encode(), [b"key"])
    ),
    "promotion request": Format(
        example(PromotionRequest),
        lambda one: one.signed(b"key"),
        lambda body: PromotionRequest.verified(body.encode(), [b"key"]),
    ),
    "switchover result": _record(DelegationResult),
    "user": _record(UserSpec),
}


def frozen_names(configs: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return, by topic, the names and values on which a deployment of the stack `configs` relies."""
    resources = [(name, one) for name, config in configs.items() for one in record_config(config)]
    passwords = [one for _, one in resources if one.kind in ("Password", "SystemPasswords")]
    schema = json.loads((CHECKOUT / "docs/reference/stack-config.schema.json").read_text())
    names = {
        "providers": (
            f"{one.type} {path}"
            for _, one in resources
            if "__provider" in one.inputs
            for path in pickled_paths(one.inputs["__provider"])
        ),
        # Pulumi deletes a resource whose URN has changed.
        "resources": (f"{config}: {one.parent} > {one.type} {one.name}" for config, one in resources),
        "assignment inputs": input_keys(),
        "Secret keys": (
            *(f"{one.name} {key}" for one in passwords for key in one.inputs["keys"]),
            *(system_secret.next_key("user"), system_secret.previous_key("user"), system_secret.EXPIRES_KEY),
        ),
        "status keys": _status_keys(),
        "labels, annotations and files": (
            value
            for module in (labels, primary, reconcile, teardown, manifest, desired_state)
            for name, value in vars(module).items()
            if name.endswith(("_LABEL", "_ANNOTATION", "_FILE", "KEY")) and name != "JSON_KEY"
        ),
        "enum values": (name for one in FORMATS.values() for name in _enum_values(one.value)),
        # A sender omits the fields that have their default.
        "peer defaults": (
            f"{one.name}={json.dumps(encode(one.default))}"
            for one in fields(MemberStatus)
            if one.default is not MISSING
        ),
        "spec keys": _spec_keys(schema["properties"]["config"], schema["$defs"], ""),
    }
    return {topic: sorted(set(values)) for topic, values in names.items()}


def _status_keys() -> list[str]:
    """Return the keys that `parse_status` reads."""
    data = mock.MagicMock(wraps={"phase": ""}, **{"__getitem__.side_effect": KeyError})
    status.parse_status({"data": data})
    return [*(call.args[0] for call in data.mock_calls if call.args), *status.ORIGINAL_STATUS]


def _enum_values(value: Any, name: str = "") -> Iterator[str]:
    if isinstance(type(value), EnumType):
        yield from (f"{name}={member.value}" for member in type(value))
    elif is_dataclass(value):
        for field in fields(value):
            yield from _enum_values(getattr(value, field.name), field.name)
    elif isinstance(value, tuple):
        for item in value:
            yield from _enum_values(item, name)


def _spec_keys(schema: Any, definitions: Mapping[str, Any], path: str) -> Iterator[str]:
    """Yield the path of each key and choice in a JSON schema. Valkey's directives and the defaults are omitted."""
    if not isinstance(schema, dict) or path.endswith((".config", "valkey:defaults")):
        return
    yield from (f"{path}={choice}" for choice in schema.get("enum", ()) if choice is not None)
    for key, value in schema.get("properties", {}).items():
        yield (child := f"{path}.{key}".lstrip("."))
        yield from _spec_keys(value, definitions, child)
    for part in (
        definitions.get(schema.get("$ref", "").rpartition("/")[2]),
        *(schema.get(key) for key in ("items", "additionalProperties", "then", "else")),
        *(part for key in ("allOf", "anyOf", "oneOf") for part in schema.get(key, ())),
    ):
        yield from _spec_keys(part, definitions, path)
