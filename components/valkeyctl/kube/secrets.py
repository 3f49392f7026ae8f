"""Passwords and TLS certificates in Kubernetes Secrets: reading them, and generating missing passwords."""

import base64
import binascii
import secrets
import string
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.auth.users import UserSpec, password_hashes
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE, Certificates
from valkeyctl.dataplane.model import pluralize
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError, OwnershipError, SecretMissingError
from valkeyctl.kube.api.objects import Object, owner_of, path_of, terminating
from valkeyctl.kube.labels import (
    GENERATED_CERTIFICATE_SUFFIX,
    INSTANCE_LABEL,
    OWNER_ANNOTATION,
    PASSWORD_VOLUME,
    SERVER_CONTAINER,
    SYSTEM_VOLUME,
    TLS_VOLUME,
    secret_name,
    selector,
    system_credentials,
    system_secret_name,
)
from valkeyctl.kube.pods.workloads import template_of
lazy from valkeyctl.dataplane.connection.client import Credentials

LENGTH = 32
#: Letters and digits give 190 bits at this length, and need no escaping in a shell, a URL or a config file.
ALPHABET = string.ascii_letters + string.digits
_ATTEMPTS = 5
_GENERATED_REMEDY = (
    "Run `pulumi up` to generate a new password. If servers still use the lost one, it prints how to restore it."
)
_SYSTEM_REMEDY = "Run `pulumi up` without other changes. It generates new passwords, and running servers adopt them."
_CERTIFICATE_REMEDY = "Run `pulumi up` without other changes. It issues new certificates, and running Pods load them."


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
        instance: If the Secret is one that this instance generates, errors advise running `pulumi up` instead of
            creating the Secret by hand.

    Raises:
        SecretMissingError: A Secret or key is missing, or its value is empty or not UTF-8.
        KubeError: An API request failed.
    """
    if reference is None:
        return Credentials()
    name = str(reference.get("secretName") or "")
    key = str(reference.get("key") or "password")
    remedies = {secret_name(instance): _GENERATED_REMEDY, system_secret_name(instance): _SYSTEM_REMEDY}
    certificates = read_certificates(api, namespace, str(reference["tls"])) if reference.get("tls") else None
    try:
        (password,) = read_keys(api, namespace, name, (key,), setting)
        return Credentials(reference.get("user"), password, certificates)
    except SecretMissingError as error:
        if not instance or name not in remedies:
            raise
        raise SecretMissingError(error.problem, where="the generated password", remedy=remedies[name]) from error


def read_certificates(api: Api, namespace: str, name: str) -> Certificates:
    """Read the CA, certificate and key from a TLS Secret. Raises the same errors as `read_credentials`."""
    setting = "networking.tls.certificate"
    try:
        return Certificates(*read_keys(api, namespace, name, (CA_FILE, CERT_FILE, KEY_FILE), setting))
    except SecretMissingError as error:
        if not name.endswith(GENERATED_CERTIFICATE_SUFFIX):
            raise
        raise SecretMissingError(error.problem, where=setting, remedy=_CERTIFICATE_REMEDY) from error


def read_keys(api: Api, namespace: str, name: str, keys: Sequence[str], hint: str) -> list[str]:
    """Read the decoded values of `keys` from one Secret. Raises like `read_credentials`; `hint` is its `setting`."""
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


def read_user_secret(api: Api, namespace: str, user: UserSpec) -> tuple[str, ...]:
    """Return the hashes of the passwords in the Secret of a user that has one.

    Raises SecretMissingError if the Secret is missing or has none of the user's keys, or another KubeError.
    """
    secret = api.find(path_of("v1", "secrets", namespace, user.secret))
    values = decode_data(secret)
    if hashes := password_hashes(user, values):
        return hashes
    keys = " or ".join(f"'{key}'" for key in user.keys)
    raise SecretMissingError(
        f"user {user.name} has no password",
        where="users",
        cause=f"namespace {namespace} has no Secret '{user.secret}'"
        if secret is None
        else f"Secret '{user.secret}' has no value for {keys}; available keys: {', '.join(sorted(values)) or 'none'}",
        remedy=f"Store the password under the key {keys} in Secret '{user.secret}', or change `passwordSecret`.",
    )


def has_key(secret: Object | None, key: str) -> bool:
    """Return whether the Secret exists and has a non-empty value for the key."""
    return bool(secret is not None and (secret.get("data") or {}).get(key))


def operator_credentials(pod: Object, instance: str) -> dict[str, str | None]:
    """Return the reference with which to connect as `OPERATOR` to a Pod, or Pod template, of an instance or set."""
    return system_credentials(instance, tls=mounted_certificates(pod))


def mounted_credentials(workloads: Iterable[Object]) -> dict[str, str | None] | None:
    """Return the `operator_credentials` of the first of these workloads that mounts a system Secret, or None."""
    for workload in workloads:
        template = template_of(workload)
        if _mounted_secrets(template, SYSTEM_VOLUME):
            return operator_credentials(template, workload["metadata"]["labels"][INSTANCE_LABEL])
    return None


def password_in_use(pods: Iterable[Object]) -> dict[str, str | None] | None:
    """Return the `default` password Secret that most of these Pods mount, as `{"secretName", "key"}`, or None.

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
        f"  kubectl -n {namespace} exec {pod} -c {SERVER_CONTAINER} -- cat /run/valkey/default.password |\n"
        f"    kubectl -n {namespace} create secret generic {name} --from-file={key}=/dev/stdin --dry-run=client "
        "-o yaml |\n"
        f"    kubectl -n {namespace} apply --server-side -f -"
    )
    annotate = f"\n  kubectl -n {namespace} annotate --overwrite secret {name} {OWNER_ANNOTATION}={owner}"
    return f"{lines}{annotate}" if owner else lines


def ensure_passwords(
    api: Api,
    namespace: str,
    name: str,
    *,
    keys: Sequence[str],
    owners: Sequence[str],
    labels: Mapping[str, str],
    instance: str = "",
    initial_annotations: Mapping[str, str] | None = None,
) -> bool:
    """Generate a password for each of `keys` that the Secret `name` lacks, and return whether any was. Idempotent.

    The passwords are deliberately not returned. `owners` is the current owner followed by its former names.
    `initial_annotations` are set only if the Secret is created.

    Raises:
        OwnershipError: The Secret exists with another owner, or none.
        ApiConflictError: Concurrent writes caused every attempt to fail.
        SecretMissingError: The applications' password is missing while servers of `instance` are running. A new one
            would lock out all clients.
    """
    collection = path_of("v1", "secrets", namespace)

    def attempt() -> bool:
        existing = api.find(f"{collection}/{name}")
        if existing is not None:
            check_secret_owner(existing, *owners)
        generated = {key: generate_password() for key in keys if not has_key(existing, key)}
        if generated:
            _refuse_if_servers_run(api, namespace, name, key=keys[0], owner=owners[0], instance=instance)
        metadata: Object = {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owners[0]}}
        if existing is None:
            metadata["annotations"] |= initial_annotations or {}
            metadata |= {"name": name, "namespace": namespace}
            secret = {"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": metadata}
            api.create(collection, {**secret, "stringData": generated})
        elif generated:
            # With the resourceVersion, only one of two concurrent writers succeeds, and both use its passwords.
            metadata["resourceVersion"] = existing["metadata"]["resourceVersion"]
            api.merge(f"{collection}/{name}", {"metadata": metadata, "stringData": generated})
        else:
            api.merge(f"{collection}/{name}", {"metadata": metadata})
        return bool(generated)

    for _ in range(_ATTEMPTS - 1):
        with suppress(ApiConflictError, ApiNotFoundError):
            return attempt()
    return attempt()


def check_secret_owner(secret: Object, *owners: str) -> None:
    """Raise OwnershipError unless the Secret's owner annotation is one of `owners`."""
    owner = owner_of(secret)
    if owner not in owners:
        raise OwnershipError(
            f"Secret '{secret['metadata']['name']}' exists and " + (f"belongs to {owner}" if owner else "has no owner"),
            remedy="To use your own Secret, reference it in `auth.passwordSecret`. Otherwise delete it.",
        )


def generate_password() -> str:
    """Return a new random password."""
    return "".join(secrets.choice(ALPHABET) for _ in range(LENGTH))


def mounted_certificates(pod: Object) -> str:
    """Return the name of the TLS Secret that a server or Sentinel Pod mounts, or "" if it does not use TLS."""
    return next((str(secret["secretName"]) for secret in _mounted_secrets(pod, TLS_VOLUME)), "")


def mounts_password_secret(pod: Object, name: str | None) -> bool:
    """Return whether the Pod mounts the Secret `name` as its password."""
    return any(secret.get("secretName") == name for secret in _mounted_secrets(pod))


def _password_references(pods: Iterable[Object]) -> Iterator[dict[str, str | None]]:
    for pod in pods:
        for secret in _mounted_secrets(pod):
            keys = [str(item["key"]) for item in secret.get("items") or []]
            yield {"secretName": str(secret["secretName"]), "key": (*keys, "password")[0]}


def _mounted_secrets(pod: Object, volume: str = PASSWORD_VOLUME) -> list[Object]:
    """Return the Secret source of the named volume in a Pod or Pod template, as a list of at most one item."""
    volumes = (pod.get("spec") or {}).get("volumes") or []
    secrets: list[Object] = [entry.get("secret") or {} for entry in volumes if entry.get("name") == volume]
    return [secret for secret in secrets if secret.get("secretName")]


def _refuse_if_servers_run(api: Api, namespace: str, name: str, *, key: str, owner: str, instance: str) -> None:
    if name != secret_name(instance):  # Any other Secret can change without locking out the servers' clients.
        return
    # Refuse even if the servers mount another Secret: they would reject new Pods that use the new password.
    running = running_servers(api, namespace, instance)
    if running:
        raise SecretMissingError(
            f"Secret '{name}' in namespace {namespace} has no key '{key}'",
            cause=f"the password is in use on {pluralize(len(running), 'running server')}, and a new one would lock "
            "out all clients",
            remedy="Restore the password from a running Pod:\n"
            + password_restore_commands(namespace, running, name, key, owner=owner),
        )
