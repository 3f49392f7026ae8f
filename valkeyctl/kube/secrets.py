"""Passwords in Kubernetes Secrets: read by name and key, and generated if missing."""

from __future__ import annotations

import base64
import binascii
import secrets
import string
from collections.abc import Iterable, Iterator, Mapping, Sequence

from valkeyctl.dataplane.client import Credentials
from valkeyctl.dataplane.tls import AUTHORITY, CERTIFICATE, KEY, Certificates
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.errors import ApiConflict, ApiNotFound, OwnedByOthers, SecretMissing
from valkeyctl.kube.labels import OWNER_ANNOTATION, PASSWORD_VOLUME, SERVER_CONTAINER, TLS_VOLUME, secret_name, selector

LENGTH = 32
#: Letters and digits only: 190 bits at this length, and nothing that a shell, a URL or a config file would take amiss.
ALPHABET = string.ascii_letters + string.digits
_ATTEMPTS = 5
_GENERATED = "`pulumi up` makes it anew; where servers still run with the lost one, it says how to put that back."


def read_credentials(
    api: Api,
    namespace: str,
    reference: Mapping[str, str | None] | None,
    hint: str = "auth.passwordSecret",
    *,
    instance: str = "",
) -> Credentials:
    """The user and password that `{"user": …, "secretName": …, "key": …, "tls": …}` names; none where it is None.

    `tls`: the Secret with the certificates, where the servers speak TLS. Errors: SecretMissing, naming the Secret and
    the setting (`hint`) that refers to it; of the Secret that is generated for `instance`, which nobody declares and
    nobody has to make, that `up` makes it.
    """
    if reference is None:
        return Credentials()
    name, key = str(reference.get("secretName") or ""), str(reference.get("key") or "password")
    generated = bool(instance) and name == secret_name(instance)
    certificates = read_certificates(api, namespace, str(reference["tls"])) if reference.get("tls") else None
    try:
        (password,) = _read(api, namespace, name, (key,), hint)
        return Credentials(reference.get("user"), password, certificates)
    except SecretMissing as error:
        if not generated:
            raise
        raise SecretMissing(error.what, where="the generated password", remedy=_GENERATED) from error


def read_certificates(api: Api, namespace: str, name: str, hint: str = "tls.secretName") -> Certificates:
    """What a Secret has for servers that speak TLS. Errors: SecretMissing, as above; those of the API."""
    return Certificates(*_read(api, namespace, name, (AUTHORITY, CERTIFICATE, KEY), hint))


def _read(api: Api, namespace: str, name: str, keys: Sequence[str], hint: str) -> list[str]:
    """The texts under some keys of one Secret."""
    found = api.find(path_of("v1", "secrets", namespace, name))
    if found is None:
        raise SecretMissing(f"namespace {namespace} has no Secret '{name}'", where=hint, remedy="Create it first.")
    data: dict[str, str] = found.get("data") or {}
    return [_text(data, key, f"Secret '{name}' in namespace {namespace}", hint) for key in keys]


def _text(data: Mapping[str, str], key: str, secret: str, hint: str) -> str:
    if key not in data:
        listed = ", ".join(sorted(data)) or "none"
        raise SecretMissing(
            f"{secret} has no key '{key}'; its keys: {listed}",
            where=hint,
            remedy="Name one of its keys, or add this one.",
        )
    try:
        text = base64.b64decode(data[key], validate=True).decode()
    except (binascii.Error, UnicodeDecodeError) as error:
        raise SecretMissing(f"key '{key}' of {secret} is not UTF-8 text", where=hint) from error
    if not text:
        raise SecretMissing(f"key '{key}' of {secret} is empty", where=hint, remedy="Put it there.")
    return text


def has_key(secret: Object | None, key: str) -> bool:
    """Whether a Secret holds something under the key."""
    return bool(secret is not None and (secret.get("data") or {}).get(key))


def mounted_password(workloads: Iterable[Object]) -> dict[str, str | None] | None:
    """Where the servers of these StatefulSets have their password from, as `read_credentials` takes it; None where that
    isn't known. Pure.
    """
    templates = ((one.get("spec") or {}).get("template") or {} for one in workloads)
    return next(_references(templates), None)


def password_in_use(pods: Iterable[Object]) -> dict[str, str | None] | None:
    """The same of the servers in these Pods: where most have it from, since after an `up` that failed some may have
    another one. Pure.
    """
    found = list(_references(pods))
    return max(found, key=found.count, default=None)


def running_servers(api: Api, namespace: str, instance: str) -> list[Object]:
    """The Pods of an instance that run, and so have a password. Errors: those of the API."""
    return [
        pod for pod in api.items(path_of("v1", "pods", namespace), {"labelSelector": selector(instance)}) if runs(pod)
    ]


def runs(pod: Object) -> bool:
    """Whether a Pod runs and stays. One that is being deleted, as after a `destroy` a moment ago, is spoken to by
    nobody any more.
    """
    return not terminating(pod) and (pod.get("status") or {}).get("phase") == "Running"


def copying(namespace: str, pods: Iterable[Object], name: str, key: str, *, owner: str = "") -> str:
    """The commands that copy the password of the first of these servers into a Secret; `owner`: of a generated one."""
    pod = next(str(one["metadata"]["name"]) for one in pods)
    # Applied, since the Secret may be there already, without this key; by the server, or kubectl would write the
    # password into an annotation, too.
    lines = (
        f"  kubectl -n {namespace} exec {pod} -c {SERVER_CONTAINER} -- cat /run/valkey/password |\n"
        f"    kubectl -n {namespace} create secret generic {name} --from-file={key}=/dev/stdin --dry-run=client "
        "-o yaml |\n"
        f"    kubectl -n {namespace} apply --server-side -f -"
    )
    mark = f"\n  kubectl -n {namespace} annotate --overwrite secret {name} {OWNER_ANNOTATION}={owner}"
    return f"{lines}{mark}" if owner else lines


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
    """Generates a password into the key of our Secret, unless it is there. Idempotent; returns nothing on purpose.

    `owners`: the owner, then what it was called before. Errors: OwnedByOthers where the Secret exists and carries no
    owner, or another; ApiConflict where others keep writing it; SecretMissing where servers of `instance` run with a
    password that the Secret no longer has: another one would lock everybody out.
    """
    collection = path_of("v1", "secrets", namespace)
    wanted: Object = {"metadata": {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owners[0]}}}
    for attempt in range(_ATTEMPTS):
        try:
            known = api.find(f"{collection}/{name}")
            if known is None:
                _refuse_beside_servers(api, namespace, name, key=key, owner=owners[0], instance=instance)
                api.create(collection, _new(namespace, name, wanted["metadata"], key))
                return
            refuse_foreign_secret(known, *owners)
            if has_key(known, key):
                api.merge(f"{collection}/{name}", wanted)
                return
            _refuse_beside_servers(api, namespace, name, key=key, owner=owners[0], instance=instance)
            # Only over what was read: of two that generate, one wins, and both then see the same password.
            version = {"resourceVersion": known["metadata"]["resourceVersion"]}
            metadata = {**wanted["metadata"], **version}
            api.merge(f"{collection}/{name}", {"metadata": metadata, "stringData": {key: generate()}})
        except (ApiConflict, ApiNotFound):
            if attempt == _ATTEMPTS - 1:
                raise
        else:
            return


def refuse_foreign_secret(known: Object, *owners: str) -> None:
    """Raises OwnedByOthers where an existing Secret is not one of the owners'."""
    owner = str((known["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or "")
    if owner not in owners:
        raise OwnedByOthers(
            f"Secret '{known['metadata']['name']}' exists and " + (f"belongs to {owner}" if owner else "has no owner"),
            remedy="To use a Secret of your own, name it under auth.passwordSecret; otherwise delete it.",
        )


def generate() -> str:
    """A new password."""
    return "".join(secrets.choice(ALPHABET) for _ in range(LENGTH))


def _new(namespace: str, name: str, metadata: Object, key: str) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "Opaque",
        "metadata": {**metadata, "name": name, "namespace": namespace},
        "stringData": {key: generate()},
    }


def mounted_certificates(pod: Object) -> str:
    """The Secret with the certificates of the server, or the Sentinel, in a Pod; "" where it speaks in plaintext."""
    return next((str(secret["secretName"]) for secret in _mounted(pod, TLS_VOLUME)), "")


def signs_in_by(pod: Object, name: str | None) -> bool:
    """Whether a server has its password from this Secret."""
    return any(one.get("secretName") == name for one in _mounted(pod))


def _references(pods: Iterable[Object]) -> Iterator[dict[str, str | None]]:
    for pod in pods:
        tls = {"tls": certificates} if (certificates := mounted_certificates(pod)) else {}
        for secret in _mounted(pod):
            keys = [str(item["key"]) for item in secret.get("items") or []]
            yield {"user": None, "secretName": str(secret["secretName"]), "key": (*keys, "password")[0], **tls}


def _mounted(pod: Object, volume: str = PASSWORD_VOLUME) -> list[Object]:
    """The Secret that a Pod, or a template of Pods, mounts for its server as this volume, if there is one."""
    volumes = (pod.get("spec") or {}).get("volumes") or []
    secrets: list[Object] = [one.get("secret") or {} for one in volumes if one.get("name") == volume]
    return [secret for secret in secrets if secret.get("secretName")]


def _refuse_beside_servers(api: Api, namespace: str, name: str, *, key: str, owner: str, instance: str) -> None:
    if name != secret_name(instance):  # its Sentinels': no server has it
        return
    # Also where they have theirs from another Secret: by this one Pods would be made that they don't let in.
    running = running_servers(api, namespace, instance)
    if running:
        raise SecretMissing(
            f"Secret '{name}' in namespace {namespace} has no key '{key}', and {len(running)} servers run with a "
            "password; a new one would lock everybody out",
            remedy=f"Put theirs into it from a running Pod:\n{copying(namespace, running, name, key, owner=owner)}",
        )
