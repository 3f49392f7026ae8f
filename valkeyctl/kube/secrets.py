"""Passwords and TLS certificates in Kubernetes Secrets: reading them, and generating a missing password."""

from __future__ import annotations

import base64
import binascii
import secrets
import string
from collections.abc import Iterable, Iterator, Mapping, Sequence

from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.tls import CA_FILE, CERT_FILE, KEY_FILE, Certificates
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.errors import ApiConflictError, ApiNotFoundError, OwnershipError, SecretMissingError
from valkeyctl.kube.labels import OWNER_ANNOTATION, PASSWORD_VOLUME, SERVER_CONTAINER, TLS_VOLUME, secret_name, selector

LENGTH = 32
#: Letters and digits give 190 bits at this length, and need no escaping in a shell, a URL or a config file.
ALPHABET = string.ascii_letters + string.digits
_ATTEMPTS = 5
_GENERATED_REMEDY = (
    "Run `pulumi up` to generate a new password. If servers still use the lost one, it prints how to restore it."
)


def read_credentials(
    api: Api,
    namespace: str,
    reference: Mapping[str, str | None] | None,
    setting: str = "auth.passwordSecret",
    *,
    instance: str = "",
) -> Credentials:
    """Read the credentials that a Secret reference names.

    Args:
        reference: `{"user": …, "secretName": …, "key": …, "tls": …}`, or None for empty credentials. `tls` names the
            certificate Secret if the servers use TLS.
        setting: The setting that refers to the Secret, for error messages.
        instance: If the Secret is this instance's generated one, errors advise running `pulumi up` instead of creating
            the Secret by hand.

    Raises:
        SecretMissingError: A Secret or key is missing, or its value is empty or not UTF-8.
        KubeError: An API request failed.
    """
    if reference is None:
        return Credentials()
    name, key = str(reference.get("secretName") or ""), str(reference.get("key") or "password")
    generated = bool(instance) and name == secret_name(instance)
    certificates = read_certificates(api, namespace, str(reference["tls"])) if reference.get("tls") else None
    try:
        (password,) = _read_keys(api, namespace, name, (key,), setting)
        return Credentials(reference.get("user"), password, certificates)
    except SecretMissingError as error:
        if not generated:
            raise
        raise SecretMissingError(error.problem, where="the generated password", remedy=_GENERATED_REMEDY) from error


def read_certificates(api: Api, namespace: str, name: str, setting: str = "networking.tls.certificate") -> Certificates:
    """Read the CA, certificate and key from a TLS Secret. Raises the same errors as `read_credentials`."""
    return Certificates(*_read_keys(api, namespace, name, (CA_FILE, CERT_FILE, KEY_FILE), setting))


def _read_keys(api: Api, namespace: str, name: str, keys: Sequence[str], hint: str) -> list[str]:
    """Read the decoded values of `keys` from one Secret."""
    secret = api.find(path_of("v1", "secrets", namespace, name))
    if secret is None:
        raise SecretMissingError(
            f"namespace {namespace} has no Secret '{name}'", where=hint, remedy="Create the Secret."
        )
    data: dict[str, str] = secret.get("data") or {}
    return [_decode_key(data, key, f"Secret '{name}' in namespace {namespace}", hint) for key in keys]


def _decode_key(data: Mapping[str, str], key: str, secret: str, hint: str) -> str:
    if key not in data:
        listed = ", ".join(sorted(data)) or "none"
        raise SecretMissingError(
            f"{secret} has no key '{key}'; available keys: {listed}",
            where=hint,
            remedy="Reference an existing key, or add this key to the Secret.",
        )
    try:
        text = base64.b64decode(data[key], validate=True).decode()
    except (binascii.Error, UnicodeDecodeError) as error:
        raise SecretMissingError(f"key '{key}' of {secret} is not UTF-8 text", where=hint) from error
    if not text:
        raise SecretMissingError(f"key '{key}' of {secret} is empty", where=hint, remedy="Set a value for the key.")
    return text


def has_key(secret: Object | None, key: str) -> bool:
    """Return whether the Secret exists and has a non-empty value for the key."""
    return bool(secret is not None and (secret.get("data") or {}).get(key))


def mounted_password(workloads: Iterable[Object]) -> dict[str, str | None] | None:
    """Return the password Secret that these workloads mount, as a reference for `read_credentials`, or None."""
    templates = ((workload.get("spec") or {}).get("template") or {} for workload in workloads)
    return next(_password_references(templates), None)


def password_in_use(pods: Iterable[Object]) -> dict[str, str | None] | None:
    """Return the password Secret that most of these Pods mount, as a reference for `read_credentials`, or None.

    After a failed `pulumi up`, some Pods may mount a different Secret.
    """
    references = list(_password_references(pods))
    return max(references, key=references.count, default=None)


def running_servers(api: Api, namespace: str, instance: str) -> list[Object]:
    """List the instance's running Pods, which have a password in use. Raises KubeError if the request fails."""
    return [
        pod
        for pod in api.items(path_of("v1", "pods", namespace), {"labelSelector": selector(instance)})
        if is_pod_running(pod)
    ]


def is_pod_running(pod: Object) -> bool:
    """Return whether a Pod is running and not terminating.

    A terminating Pod, such as one left by a recent `pulumi destroy`, receives no more connections.
    """
    return not terminating(pod) and (pod.get("status") or {}).get("phase") == "Running"


def password_restore_commands(namespace: str, pods: Iterable[Object], name: str, key: str, *, owner: str = "") -> str:
    """Return kubectl commands that copy the password from the first of these Pods into the Secret `name`.

    Pass `owner` for a generated Secret, to also set its owner annotation.
    """
    pod = next(str(server["metadata"]["name"]) for server in pods)
    # Use `apply` because the Secret may exist without this key. Client-side apply would copy the password into an
    # annotation, so it must be server-side.
    lines = (
        f"  kubectl -n {namespace} exec {pod} -c {SERVER_CONTAINER} -- cat /run/valkey/password |\n"
        f"    kubectl -n {namespace} create secret generic {name} --from-file={key}=/dev/stdin --dry-run=client "
        "-o yaml |\n"
        f"    kubectl -n {namespace} apply --server-side -f -"
    )
    annotate = f"\n  kubectl -n {namespace} annotate --overwrite secret {name} {OWNER_ANNOTATION}={owner}"
    return f"{lines}{annotate}" if owner else lines


def ensure_password(
    api: Api,
    namespace: str,
    name: str,
    *,
    key: str,
    owners: Sequence[str],
    labels: Mapping[str, str],
    instance: str = "",
) -> None:
    """Generate a password under `key` in the Secret `name`, unless there is one. Idempotent.

    The password is deliberately not returned. `owners` is the current owner followed by its former names.

    Raises:
        OwnershipError: The Secret exists with another owner, or none.
        ApiConflictError: Concurrent writes caused every attempt to fail.
        SecretMissingError: The password is missing while servers of `instance` are running. A new one would lock out
            all clients.
    """
    collection = path_of("v1", "secrets", namespace)
    patch: Object = {"metadata": {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owners[0]}}}
    for attempt in range(_ATTEMPTS):
        try:
            existing = api.find(f"{collection}/{name}")
            if existing is None:
                _refuse_if_servers_run(api, namespace, name, key=key, owner=owners[0], instance=instance)
                api.create(collection, _new_secret(namespace, name, patch["metadata"], key))
                return
            check_secret_owner(existing, *owners)
            if has_key(existing, key):
                api.merge(f"{collection}/{name}", patch)
                return
            _refuse_if_servers_run(api, namespace, name, key=key, owner=owners[0], instance=instance)
            # With the resourceVersion, only one of two concurrent writers succeeds, and both use its password.
            version = {"resourceVersion": existing["metadata"]["resourceVersion"]}
            metadata = {**patch["metadata"], **version}
            api.merge(f"{collection}/{name}", {"metadata": metadata, "stringData": {key: generate_password()}})
        except (ApiConflictError, ApiNotFoundError):
            if attempt == _ATTEMPTS - 1:
                raise
        else:
            return


def check_secret_owner(secret: Object, *owners: str) -> None:
    """Raise OwnershipError unless the Secret's owner annotation is one of `owners`."""
    owner = str((secret["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or "")
    if owner not in owners:
        raise OwnershipError(
            f"Secret '{secret['metadata']['name']}' exists and " + (f"belongs to {owner}" if owner else "has no owner"),
            remedy="To use your own Secret, reference it in `auth.passwordSecret`. Otherwise delete it.",
        )


def generate_password() -> str:
    """Return a new random password."""
    return "".join(secrets.choice(ALPHABET) for _ in range(LENGTH))


def _new_secret(namespace: str, name: str, metadata: Object, key: str) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "Opaque",
        "metadata": {**metadata, "name": name, "namespace": namespace},
        "stringData": {key: generate_password()},
    }


def mounted_certificates(pod: Object) -> str:
    """Return the name of the TLS Secret that a server or Sentinel Pod mounts, or "" if it does not use TLS."""
    return next((str(secret["secretName"]) for secret in _mounted_secrets(pod, TLS_VOLUME)), "")


def mounts_password_secret(pod: Object, name: str | None) -> bool:
    """Return whether the Pod mounts the Secret `name` as its password."""
    return any(secret.get("secretName") == name for secret in _mounted_secrets(pod))


def _password_references(pods: Iterable[Object]) -> Iterator[dict[str, str | None]]:
    for pod in pods:
        tls = {"tls": certificates} if (certificates := mounted_certificates(pod)) else {}
        for secret in _mounted_secrets(pod):
            keys = [str(item["key"]) for item in secret.get("items") or []]
            yield {"user": None, "secretName": str(secret["secretName"]), "key": (*keys, "password")[0], **tls}


def _mounted_secrets(pod: Object, volume: str = PASSWORD_VOLUME) -> list[Object]:
    """Return the Secret source of the named volume in a Pod or Pod template, as a list of at most one item."""
    volumes = (pod.get("spec") or {}).get("volumes") or []
    secrets: list[Object] = [entry.get("secret") or {} for entry in volumes if entry.get("name") == volume]
    return [secret for secret in secrets if secret.get("secretName")]


def _refuse_if_servers_run(api: Api, namespace: str, name: str, *, key: str, owner: str, instance: str) -> None:
    if name != secret_name(instance):  # The Sentinels' Secret, which holds no server's password.
        return
    # Refuse even if the servers mount another Secret: they would reject new Pods that use the new password.
    running = running_servers(api, namespace, instance)
    if running:
        raise SecretMissingError(
            f"Secret '{name}' in namespace {namespace} has no key '{key}'",
            cause=f"{len(running)} servers are running with a password, and a new one would lock out all clients",
            remedy="Restore the password from a running Pod:\n"
            + password_restore_commands(namespace, running, name, key, owner=owner),
        )
