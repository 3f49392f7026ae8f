"""TLS checks: the validity of a certificate, the mutual trust of two, and certificates that cert-manager issues.

The conditions of cert-manager's objects are described at https://cert-manager.io/docs/reference/api-docs/.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from valkeyctl.dataplane.connection.tls import Certificates, verify_certificates
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError, SecretMissingError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import CERT_MANAGER_API, service_host
from valkeyctl.kube.secrets import mounted_certificates, read_certificates
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.instance import PendingObject, TlsInputs

CONFIG_PATH = "networking.tls.certificate"
_ISSUER_PATH = f"{CONFIG_PATH}.issuerRef"
_CERTIFICATE_ANNOTATION = "cert-manager.io/certificate-name"
_CERTIFICATE_REMEDY = (
    "Provide a PEM certificate for server and client authentication (`tls.crt`), its unencrypted key (`tls.key`), and "
    "the root CA together with any intermediate CAs (`ca.crt`)."
)


class CertificateNotIssuedError(ValkeyctlError):
    """cert-manager failed to issue a certificate, or did not do so in time."""


def check_own_certificate(change: Change) -> None:
    """Run `check_certificates` for a Secret that the user provides. The others have a resource of their own."""
    if change.new.tls and change.new.tls.is_provided:
        check_certificates(change, change.new.tls)


def check_issued_certificate(change: Change) -> None:
    """Run `check_certificates` in the `check` of `IssuedCertificate`."""
    if change.new.tls:
        check_certificates(replace(change, is_planning=True), change.new.tls)


def check_certificates(change: Change, tls: TlsInputs) -> None:
    """Refuse a certificate that members or `pulumi up` could not use, and warn about lesser problems.

    In `check`, a missing Secret is only a warning. Raises ChangeRefusedError, SecretMissingError or another KubeError.
    """
    new = change.new
    engine = change.engine
    secret = tls.secret_name
    domain = tls.cluster_domain
    members, services = (
        [service_host(name, new.namespace, domain) for name in names] for names in (tls.members, tls.services)
    )
    if not tls.issuer:  # Otherwise cert-manager is about to add any missing names.
        services += tls.external
    try:
        result = verify_certificates(read_certificates(new.api, new.namespace, secret), [*members, *services])
    except SecretMissingError as error:
        change.report_missing(error, PendingObject("Secret", secret, new.namespace))
        return
    if result.problem:
        raise ChangeRefusedError(
            f"the certificate in Secret '{secret}' is not usable",
            where=CONFIG_PATH,
            cause=result.problem,
            remedy=_CERTIFICATE_REMEDY,
        )
    if missing_members := [name for name in members if name in result.missing_names]:
        raise ChangeRefusedError(
            f"the certificate in Secret '{secret}' is not valid for {join_truncated(missing_members)}",
            where=CONFIG_PATH,
            remedy=f"Add {', '.join(map(repr, _wildcard_names(members)))} to its subject alternative names.",
        )
    if missing_services := [name for name in services if name in result.missing_names]:
        engine.warn(
            f"{CONFIG_PATH}: the certificate is not valid for {join_truncated(missing_services)}; "
            "clients that verify host names will reject it"
        )
    if result.strict_problem:
        engine.warn(
            f"{CONFIG_PATH}: clients on Python 3.13 or later will reject the certificate: {result.strict_problem}"
        )
    if result.expires_at:
        engine.warn(f"{CONFIG_PATH}: the certificate in Secret '{secret}' expires on {result.expires_at}")


def _wildcard_names(names: Sequence[str]) -> list[str]:
    """Return the fewest wildcard names that cover `names`."""
    return list(dict.fromkeys(f"*.{name.partition('.')[2]}" for name in names))


def trust_problem(current: Certificates, desired: Certificates, name: str) -> str:
    """Return why the current and the desired certificates are not trusted by each other's CA, or "". Pure.

    Raises ChangeRefusedError if the `current` ones, which are in the Secret `name`, are not usable any more.
    """
    if verify_certificates(desired).problem:
        return ""  # `check_certificates` reports this.
    if problem := verify_certificates(current).problem:
        raise ChangeRefusedError(
            f"the running Pods use the certificate in Secret '{name}', which is no longer usable",
            where=CONFIG_PATH,
            cause=problem,
            remedy="Renew the certificate in that Secret first, and wait two minutes for the Pods to load it.",
        )
    for verifier, peer in ((current, desired), (desired, current)):
        if problem := verify_certificates(Certificates(verifier.ca_bundle, peer.certificate, peer.key)).problem:
            return problem
    return ""


def wait_until_issued(new: PreflightInputs, name: str, engine: Engine) -> None:
    """Wait up to `timeout_s` until the Certificate `name` is Ready for its current spec. Read-only.

    A failed attempt ends the wait, because cert-manager retries it only after an hour. Raises
    CertificateNotIssuedError, ReconcileInterruptedError or KubeError.
    """
    api = new.retrying_api
    failed = False
    cause = ""
    poll = Poll(f"Certificate {name}", new.timeout_s, POLL_S, engine)
    for _ in poll:
        certificate = api.get(path_of(CERT_MANAGER_API, "certificates", new.namespace, name))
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
        f"Certificate {name} was not issued" + ("" if failed else f" within {new.timeout_s:.0f} s"),
        where=_ISSUER_PATH,
        cause=cause,
        remedy=f"Check the issuer, and `kubectl -n {new.namespace} describe certificates,certificaterequests`. "
        f"Then retry with `cmctl -n {new.namespace} renew {name}`, and run `pulumi up` again.",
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


def refuse_issuer_change(change: Change) -> None:
    """Raise ChangeRefusedError if the existing Certificate that running Pods use has another issuer.

    cert-manager would overwrite the Secret before the new CA could be checked. Also raises KubeError.
    """
    new = change.new
    tls = change.new.tls
    if not (tls and tls.issuer and tls.secret_name in map(mounted_certificates, change.running)):
        return
    name = tls.secret_name
    issuer = tls.issuer
    certificate = new.api.find(path_of(CERT_MANAGER_API, "certificates", new.namespace, name))
    if certificate is None:
        return
    current = {"kind": "Issuer", "group": "cert-manager.io", **certificate["spec"]["issuerRef"]}
    if current != issuer:
        raise ChangeRefusedError(
            f"cannot change from {current['kind']} {current['name']} to {issuer['kind']} {issuer['name']} while Pods "
            "are running",
            where=_ISSUER_PATH,
            cause="the Pods load a new certificate at different times, and cannot connect to each other if its CA "
            "differs",
            remedy="Revert the change, and apply `paused: true` first. If both issuers have the same CA, you can "
            f"instead change `issuerRef` with `kubectl -n {new.namespace} edit certificate {name}` first.",
        )
