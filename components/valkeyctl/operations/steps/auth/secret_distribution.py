"""Distribution of the connection Secrets: their checks, creation and deletion, and the agents' access to the copies.

`Preflight` checks and deletes them, because its state lists each one before it exists. The update of the instance
writes them once the servers are ready. Their data never reaches Pulumi's engine (ADR 20).
"""

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.auth.acl import DEFAULT, listed_hashes
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, ApiNotFoundError, KubeError, OwnershipError
from valkeyctl.kube.api.objects import AddedMetadata, Object, owner_of, path_of, with_added
from valkeyctl.kube.credential_writer import Acl, CredentialWriter, encode_data, first_value, with_uri
from valkeyctl.kube.labels import (
    NO_RELOAD_ANNOTATIONS,
    OWNER_ANNOTATION,
    agent_name,
    connection_secret_name,
    instance_labels,
)
from valkeyctl.kube.ownership import kind_path, metadata_patch
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec, DesiredState
from valkeyctl.kube.sentinels import sentinel_access_of
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.instance import PendingObject
from valkeyctl.operations.inputs.props import AssignmentInputs, GroupInputs, SharedInputs, endpoint_outputs
from valkeyctl.operations.steps.auth.pods import list_hashes, servers_using

#: The `type` that binding libraries look for. Valkey has none of its own, and is the `provider`.
BINDING_TYPE = "redis"
ACCEPT_TIMEOUT_S = 30.0
"""Seconds to wait for the servers to accept a changed password. After that, the agents complete the change."""
_RBAC = "rbac.authorization.k8s.io"


@dataclass(frozen=True)
class Target:
    """A connection Secret in one namespace, or the Role or RoleBinding that lets the agents update the copies there.

    A Secret has a `spec`, and the other kinds have their fields in `grant`.
    """

    kind: str
    namespace: str
    name: str
    spec: ConnectionSecretSpec | None = field(default=None, compare=False)
    grant: Object = field(default_factory=Object, compare=False)

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"

    @property
    def api_version(self) -> str:
        """The API version of the kind."""
        return "v1" if self.kind == "Secret" else f"{_RBAC}/v1"

    @property
    def path(self) -> str:
        """The object's API path."""
        return kind_path(self.api_version, self.kind, self.namespace, self.name)

    def find(self, api: Api, owner_ids: Sequence[str]) -> Object | None:
        """Return the object, or None. Raises OwnershipError if it belongs to none of `owner_ids`, or KubeError."""
        found = api.find(self.path)
        if found is not None and (owner := owner_of(found)) not in owner_ids:
            raise OwnershipError(
                f"cannot write {self}",
                cause="it exists, and " + (f"belongs to {owner}" if owner else "has no owner"),
                remedy=f"Delete it, or change `connectionSecret`. To overwrite it, run: kubectl -n {self.namespace} "
                f"annotate {self.kind.lower()}/{self.name} --overwrite {OWNER_ANNOTATION}={owner_ids[0]}",
            )
        return found


def targets_of(inputs: SharedInputs) -> list[Target]:
    """Return the Secrets, followed by the Role and RoleBinding in each other namespace.

    The agents do not get `create`, with which they could request the token of any ServiceAccount there.
    """
    own = inputs.namespace
    specs = inputs.connection_secrets
    name = connection_secret_name(inputs.instance)
    targets = [Target("Secret", place, spec.name, spec) for spec in specs for place in spec.locations(own)]
    binding = {
        "roleRef": {"apiGroup": _RBAC, "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": agent_name(inputs.instance), "namespace": own}],
    }
    for namespace in sorted({target.namespace for target in targets} - {own}):
        copies = [spec.name for spec in specs if namespace in spec.namespaces]
        rule = {"apiGroups": [""], "resources": ["secrets"], "resourceNames": copies, "verbs": ["get", "patch"]}
        targets.append(Target("Role", namespace, name, grant={"rules": [rule]}))
        targets.append(Target("RoleBinding", namespace, name, grant=binding))
    return targets


def _missing_namespace(namespace: str) -> KubeError:
    return KubeError(
        f"cannot write a connection Secret to namespace {namespace}",
        cause="the namespace does not exist",
        remedy="Create it before `pulumi up`, or remove it from `connectionSecret.namespaces`.",
    )


@contextmanager
def _explaining(target: Target) -> Generator[None]:
    """Name the fix for a request that fails because of the target's namespace."""
    try:
        yield
    except ApiNotFoundError as error:
        raise _missing_namespace(target.namespace) from error
    except ApiForbiddenError as error:
        raise KubeError(
            f"cannot write {target}",
            cause=error.cause,
            remedy=f"Check that namespace {target.namespace} exists, and grant the deployer the Role in "
            "docs/how-to/grant-permissions.md#copies-of-connection-secrets there.",
        ) from error


def check(change: Change) -> None:
    """Raise KubeError if the changed connection Secrets in the inputs of `Preflight` cannot be written. Read-only.

    In `check`, log the changes, and only warn of a missing namespace, because the run may still create it.
    """
    old = change.old
    new = change.new
    engine = change.engine
    if old.connection_secrets == new.connection_secrets:
        return
    api = new.api
    before = targets_of(old)
    after = targets_of(new)
    for namespace in sorted({target.namespace for target in after} - {new.namespace}):
        with suppress(ApiForbiddenError):  # The deployer need not be allowed to read the namespace itself.
            if api.find(path_of("v1", "namespaces", None, namespace)) is None:
                change.report_missing(_missing_namespace(namespace), PendingObject("Namespace", namespace))
    for target in after:
        with _explaining(target):
            target.find(api, new.owners)
    for spec in new.connection_secrets:
        if spec.password_secret:
            source = api.find(path_of("v1", "secrets", new.namespace, spec.password_secret))
            first_value(spec, decode_data(source), spec.password_keys)
    secrets = (target for target in dict.fromkeys((*after, *before)) if target.kind == "Secret")
    for target in secrets if change.is_planning else ():
        if target not in after:
            engine.log_planned(f"delete connection {target}")
        elif target not in before and not (change.is_new and target.namespace == new.namespace):
            engine.log_planned(f"write connection {target}")


def release(change: Change) -> None:
    """Delete the objects that `new` no longer has, and update the metadata of the others. Idempotent."""
    old = change.old
    new = change.new
    api = new.retrying_api
    owner_ids = new.owners
    targets = targets_of(new)
    _delete(api, [target for target in targets_of(old) if target not in targets], owner_ids, change.engine)
    patch = metadata_patch(_reloadable(old.added_metadata), _reloadable(new.added_metadata))
    patch = with_added(patch, {"annotations": {OWNER_ANNOTATION: new.owner}})
    for target in targets if (old.owner, old.added_metadata) != (new.owner, new.added_metadata) else ():
        with _explaining(target):
            if target.find(api, owner_ids) is not None:
                api.merge(target.path, {"metadata": patch})


def _reloadable(added: AddedMetadata | None) -> AddedMetadata:
    """Return the added metadata with which Reloader still restarts an application after a change of its password."""
    return {
        name: {key: value for key, value in entries.items() if key not in NO_RELOAD_ANNOTATIONS}
        for name, entries in (added or {}).items()
    }


def delete(change: Change) -> None:
    """Delete all connection Secrets in the outputs of `Preflight`, and the agents' access to them. Idempotent."""
    _delete(change.new.api, targets_of(change.new), change.new.owners, change.engine)


def _delete(api: Api, targets: Sequence[Target], owner_ids: Sequence[str], engine: Engine) -> None:
    for target in reversed(targets):
        try:
            found = api.find(target.path)
            if found is not None and owner_of(found) in owner_ids:
                api.delete(target.path, uid=str(found["metadata"]["uid"]))
        except ApiForbiddenError as error:  # The deployer's Role disappears with the namespace.
            engine.warn(f"cannot delete {target}: {error.cause}. If it still exists, delete it with kubectl.")


@dataclass(frozen=True)
class PodAcls:
    """The `Acls` of an instance, as `pulumi up` queries them."""

    api: Api
    desired: AssignmentInputs

    def servers(self) -> Sequence[Acl]:
        """Return the ACL of each ready server."""
        pods = filter(is_ready, servers_using(self.api, self.desired.namespace, self.desired.instance))
        acls = list_hashes(self.api, self.desired.transport, pods).values()
        return [acl for acl in acls if not isinstance(acl, ValkeyctlError)]

    def sentinels(self) -> Sequence[Acl]:
        """Return the ACL of each Sentinel."""
        desired = self.desired
        if not isinstance(desired, GroupInputs) or (config := desired.replication.sentinel) is None:
            return []
        access = sentinel_access_of(config, desired.group, self.api, desired.transport, Credentials())
        with ConnectionPool(access.dialer, timeout_s=TIMEOUT_S) as pool:
            acls = pool.each(access.discovery(), lambda client: listed_hashes(client.execute([("ACL", "LIST")])[0]))
        return [acl for acl in acls.values() if acl and not isinstance(acl, ValkeyctlError)]


def _addresses(desired: AssignmentInputs, spec: ConnectionSecretSpec) -> Mapping[str, bytes]:
    """Return the keys of a connection Secret that only `pulumi up` changes."""
    endpoints = endpoint_outputs(desired)["endpoints"]
    host = endpoints["host"]
    port = endpoints["port"]
    values = {"type": BINDING_TYPE, "provider": "valkey", "host": host, "port": str(port)}
    # With a user name, some clients send `AUTH`, which fails for a user that logs in by certificate.
    if spec.password_secret or not spec.certificate:
        values["username"] = spec.user
    values["ssl"] = "true" if (desired.credentials or {}).get("tls") else "false"
    if not isinstance(desired, GroupInputs):
        values["cluster.nodes"] = f"{host}:{port}"
    elif (sentinels := desired.replication.sentinel) is not None:
        # With a user name, Sentinels that have `anonymousDiscovery` accept the password too.
        values |= {"sentinel.master": sentinels.name, "sentinel.username": DEFAULT}
        values["sentinel.nodes"] = ",".join(sentinels.hosts)
    return {key: value.encode() for key, value in values.items()}


def _writer(desired: AssignmentInputs, api: Api) -> CredentialWriter:
    return CredentialWriter(api, desired.namespace, desired.published(), PodAcls(api, desired))


def describe_drift(desired: AssignmentInputs, api: Api) -> list[str]:
    """Return a line for each object that `write` would change, or for the error that it would raise. Read-only."""
    writer = _writer(desired, api)
    lines = list[str]()
    try:
        for target in targets_of(desired):
            fields = _fields_of(writer, desired, target)
            with _explaining(target):
                if not _has_fields(target.find(api, [desired.owner]), fields):
                    lines.append(f"write {target}, which is missing or outdated")
    except KubeError as error:
        lines.append(f"update the connection Secrets: {error}")
    return lines


def _fields_of(writer: CredentialWriter, desired: AssignmentInputs, target: Target) -> Object:
    if (spec := target.spec) is None:
        return target.grant
    return {"data": encode_data(with_uri({**_addresses(desired, spec), **writer.read(spec)}))}


def _has_fields(found: Object | None, fields: Object) -> bool:
    return found is not None and all(found.get(key) == value for key, value in fields.items())


def write(desired: AssignmentInputs, api: Api, engine: Engine) -> None:
    """Write the connection Secrets, and let the agents update the copies. Idempotent.

    Warns if a Secret keeps its previous password, or if a copy cannot be written: an application's namespace must not
    block the update of the instance. Raises KubeError or ReconcileInterruptedError.
    """
    pending = targets_of(desired)
    failed = set[str]()
    for _ in Poll("the servers to accept the passwords", ACCEPT_TIMEOUT_S, POLL_S, engine):
        writer = _writer(desired, api)
        for target in list(pending):
            try:
                if not _write_target(writer, desired, target):
                    continue
            except KubeError as error:
                if target.namespace == desired.namespace:
                    raise
                if target.spec or target.namespace not in failed:
                    engine.warn(str(error))
                failed.add(target.namespace)
            pending.remove(target)
        if not pending:
            break
    for target in pending:
        engine.warn(f"{target} keeps the previous password until the servers or Sentinels accept the new one")


def write_before_rollout(desired: AssignmentInputs, previous: DesiredState | None, api: Api) -> None:
    """Update the existing Secrets if TLS or their list has changed, so that they are right if the rollout fails.

    Does not wait, and leaves errors for `write` to report. Idempotent.
    """
    if previous is None:
        return
    if (previous.credentials, previous.connection_secrets) == (desired.credentials, desired.connection_secrets):
        return
    for target in targets_of(desired):
        with suppress(KubeError):
            if target.spec is None or target.find(api, [desired.owner]) is not None:
                _write_target(_writer(desired, api), desired, target)


def _write_target(writer: CredentialWriter, desired: AssignmentInputs, target: Target) -> bool:
    """Create or update one object, and return whether it is up to date."""
    with suppress(ApiConflictError) if target.spec else nullcontext(), _explaining(target):
        if (found := _find_and_label(writer.api, desired, target)) is None:
            secret_type = {"type": f"servicebinding.io/{BINDING_TYPE}"} if target.spec else {}
            _create(writer.api, desired, target, secret_type | _fields_of(writer, desired, target))
        elif target.spec is not None:
            return writer.update(target.spec, found, _addresses(desired, target.spec))
        elif not _has_fields(found, target.grant):
            writer.api.merge(target.path, target.grant)
        return True
    return False


def _find_and_label(api: Api, desired: AssignmentInputs, target: Target) -> Object | None:
    """Return the object like `Target.find`, after updating its labels, one of which names the topology."""
    found = target.find(api, [desired.owner])
    labels = instance_labels(desired.instance, desired.architecture)
    if found is None or _has_fields(found["metadata"].get("labels"), labels):
        return found
    return api.merge(target.path, {"metadata": {"labels": labels}})


def _create(api: Api, desired: AssignmentInputs, target: Target, fields: Object) -> None:
    """Create the object by server-side apply, so that the deployer's Role can be limited to its name."""
    metadata = {
        "name": target.name,
        "namespace": target.namespace,
        "labels": instance_labels(desired.instance, desired.architecture),
        "annotations": {OWNER_ANNOTATION: desired.owner},
    }
    api = api.with_metadata(_reloadable(api.added_metadata))
    api.apply(target.path, {"apiVersion": target.api_version, "kind": target.kind, "metadata": metadata, **fields})
