"""Certificates that cert-manager issues: the wait for them, and the refusal of a new issuer while Pods run.

The conditions are described at https://cert-manager.io/docs/reference/api-docs/.
"""

from __future__ import annotations

from contextlib import suppress

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import CERT_MANAGER_API
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import WRITE_RETRY_S, InstanceRef, Props
from valkeyctl.operations.session import kube_client

_CONFIG_PATH = "networking.tls.certificate.issuerRef"
_CERTIFICATE_ANNOTATION = "cert-manager.io/certificate-name"
_POLL_INTERVAL_S = 0.5


class CertificateNotIssuedError(ValkeyctlError):
    """cert-manager failed to issue a certificate, or did not do so in time."""


def wait_until_issued(ref: InstanceRef, name: str, engine: Engine, *, timeout_s: float) -> None:
    """Wait until the Certificate `name` is Ready for its current spec. Read-only.

    A failed attempt ends the wait, because cert-manager retries it only after an hour. Raises
    CertificateNotIssuedError, ReconcileInterruptedError or KubeError.
    """
    api, failed, cause = kube_client(ref, retry_s=WRITE_RETRY_S), False, ""
    poll = Poll(f"Certificate {name}", timeout_s, _POLL_INTERVAL_S, engine)
    for _ in poll:
        certificate = api.get(path_of(CERT_MANAGER_API, "certificates", ref.namespace, name))
        if _current_condition(certificate, "Ready").get("status") == "True":
            return
        issuing = _current_condition(certificate, "Issuing")
        # With its feature gate ServerSideApply, cert-manager reports a success this way before it sets Ready.
        failed = issuing.get("status") == "False" and issuing.get("reason") != "Issued"
        cause = str(issuing.get("message")) if failed else _pending_reason(api, certificate)
        if failed:
            break
        poll.description = f"Certificate {name}: {cause}"
    raise CertificateNotIssuedError(
        f"Certificate {name} was not issued" + ("" if failed else f" within {timeout_s:.0f} s"),
        where=_CONFIG_PATH,
        cause=cause,
        remedy=f"Check the issuer, and `kubectl -n {ref.namespace} describe certificates,certificaterequests`. "
        f"Then retry with `cmctl -n {ref.namespace} renew {name}`, and run `pulumi up` again.",
    )


def _current_condition(item: Object, kind: str) -> Object:
    """Return a status condition, or {} if it is missing or describes an earlier generation of the object."""
    generation = item["metadata"].get("generation")
    conditions: list[Object] = (item.get("status") or {}).get("conditions") or []
    current = (c for c in conditions if c.get("type") == kind and c.get("observedGeneration", generation) == generation)
    return next(current, {})


def _pending_reason(api: Api, certificate: Object) -> str:
    """Return why a Certificate is not Ready. Only its CertificateRequest reports a missing or unready issuer."""
    metadata = certificate["metadata"]
    requests: list[Object] = []
    with suppress(KubeError):  # The permission to list them is optional.
        requests = [
            request
            for request in api.items(path_of(CERT_MANAGER_API, "certificaterequests", metadata["namespace"]))
            if (request["metadata"].get("annotations") or {}).get(_CERTIFICATE_ANNOTATION) == metadata["name"]
        ]
    requests.sort(key=lambda request: request["metadata"].get("creationTimestamp", ""))
    for item in (*requests[-1:], certificate):
        ready = _current_condition(item, "Ready")
        if ready.get("status") == "False":
            return str(ready.get("message") or ready.get("reason"))
    return "cert-manager has not processed it; its controller may not be running"


def refuse_issuer_change(ref: InstanceRef, name: str, issuer: Props) -> None:
    """Raise ChangeRefusedError if the existing Certificate `name`, which running Pods use, has another issuer.

    cert-manager would overwrite the Secret before the new CA could be checked. Also raises KubeError.
    """
    certificate = kube_client(ref).find(path_of(CERT_MANAGER_API, "certificates", ref.namespace, name))
    if certificate is None:
        return
    current = {"kind": "Issuer", "group": "cert-manager.io", **certificate["spec"]["issuerRef"]}
    if current != issuer:
        raise ChangeRefusedError(
            f"cannot change from {current['kind']} {current['name']} to {issuer['kind']} {issuer['name']} while Pods "
            "are running",
            where=_CONFIG_PATH,
            cause="the Pods load a new certificate at different times, and cannot connect to each other if its CA "
            "differs",
            remedy="Revert the change, and apply `paused: true` first. If both issuers have the same CA, you can "
            f"instead change `issuerRef` with `kubectl -n {ref.namespace} edit certificate {name}` first.",
        )
