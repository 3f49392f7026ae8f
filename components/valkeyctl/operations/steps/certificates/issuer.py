"""The issuing and rotation of the generated certificates of an instance or a set of Sentinels (ADR 20).

A rotation of the CA has two steps, and each ends when every ready Pod has loaded its result:

1. Trust both CAs, and replace all certificates. The previous CA also signs the new one, so a peer that has not loaded
   this step accepts the new certificates.
2. Stop trusting the previous CA, once the applications have had time to load their new client certificates.

The Secret of the CA records the step, so an interrupted rotation resumes with the same CA.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.connection.tls import CA_FILE, PEM_CERTIFICATE
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import CA_LABEL, OWNER_ANNOTATION, generated_ca_name, generated_certificate_name
from valkeyctl.kube.ownership import ObjectRef, delete_owned
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.tokens import is_used, with_used
from valkeyctl.kube.secrets import is_pod_running
from valkeyctl.operations.inputs.change import PreflightInputs
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.instance import GeneratedInputs, TlsInputs
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.steps.certificates.contents import (
    CertificateAuthority,
    Record,
    find_outdated,
    issue,
    parse_record,
)
from valkeyctl.operations.steps.certificates.loading import LOAD_TIMEOUT_S, CertificateUsers
from valkeyctl.operations.steps.certificates.signing import new_authority
from valkeyctl.operations.steps.certificates.store import SecretStore, ca_owner_of

_DEFAULT_CLUSTER_DOMAIN = "cluster.local"


def dns_names(tls: TlsInputs, namespace: str) -> tuple[str, ...]:
    """Return every name under which the members and Services resolve. Wildcards make it independent of their number."""
    domain = tls.cluster_domain or _DEFAULT_CLUSTER_DOMAIN
    suffixes = (f".{namespace}.svc", f".{namespace}.svc.{domain}")
    members = [f"*.{name.partition('.')[2]}{suffix}" for name in tls.members for suffix in suffixes]
    services = [f"{name}{suffix}" for name in tls.services for suffix in (*suffixes, f".{namespace}", "")]
    return tuple(dict.fromkeys((*services, *members, *tls.external)))


def is_new_token(used: str, token: str | None) -> bool:
    """Return whether a token requests a rotation, given the record of the `used` ones."""
    return bool(token) and not is_used(used, token or "")


@dataclass(frozen=True)
class Issuer:
    """The generated Secrets of one instance or standalone set of Sentinels. All methods may raise KubeError.

    Attributes:
        labels: The labels of the Secrets.
    """

    inputs: PreflightInputs
    tls: TlsInputs
    settings: GeneratedInputs
    labels: Mapping[str, str]
    store: SecretStore
    engine: Engine

    def planned_changes(self) -> Iterator[str]:
        """Yield a line for each change that `reconcile` would make. Read-only."""
        authority = self.store.find_authority(self._ca_owner)
        secret = self.store.find(self.tls.secret_name)
        if authority is None:
            yield f"replace the lost CA in Secret {generated_ca_name(self._ca_owner)}, and all its certificates"
            return
        if self._owns_ca and (authority.previous or is_new_token(authority.tokens, self.settings.rotate_ca)):
            overlap = (
                f", and wait {self.settings.overlap_s} s (`overlapSeconds`) for applications to load their new client "
                "certificates"
            )
            yield f"rotate the CA and all its certificates{overlap if self.settings.clients else ''}"
            return
        data = decode_data(secret)
        issued = parse_record(data)
        wanted = self._wanted(secret)
        outdated = find_outdated(authority, wanted, data)
        added = [name for name in wanted.names if name not in issued.names]
        if outdated.servers:
            reason = f", to add {join_truncated(added)}" if added and issued.names else ""
            yield f"issue a new certificate for the servers{reason}"
        if outdated.clients:
            yield f"issue a client certificate for {join_names(outdated.clients)}"
        if removed := sorted(issued.clients.keys() - wanted.clients.keys()):
            yield f"delete the client certificate of {join_names(removed)}"

    def reconcile(self) -> None:
        """Make both Secrets match the spec, and wait for the Pods to load them. Idempotent and resumable.

        Raises:
            SecretMissingError: The CA of shared Sentinels is missing.
            DeadlineExceededError: A ready Pod did not load its certificate. Every CA that is in use stays trusted.
            ReconcileInterruptedError: The Pulumi CLI has exited.
        """
        if not self._owns_ca:
            self._users.await_loaded([self._issue_own(self.store.authority(self._ca_owner))])
            return
        authority = self.store.find_authority(self._ca_owner) or self._create_authority()
        authority = self._complete(authority)
        if is_new_token(authority.tokens, token := self.settings.rotate_ca):
            successor = authority.successor(self._ca_owner, with_used(authority.tokens, token or ""))
            self._complete(self._store_authority(successor))

    def delete(self) -> None:
        """Delete the Secrets, unless they have another owner. Idempotent."""
        names = (self.tls.secret_name, generated_ca_name(self.inputs.instance))
        secrets = {ObjectRef("v1", "Secret", name) for name in names}
        delete_owned(self.store.api, self.store.namespace, secrets, self.inputs.owners)

    @property
    def _owns_ca(self) -> bool:
        return self.settings.shared_sentinels is None

    @cached_property
    def _ca_owner(self) -> str:
        shared = self.settings.shared_sentinels
        return self.store.sentinels_ca_owner(shared) if shared else self.inputs.instance

    @property
    def _users(self) -> CertificateUsers:
        return CertificateUsers(self.store.api, self.inputs.transport, self.store.namespace, self.engine)

    def _wanted(self, secret: Object | None) -> Record:
        issued = parse_record(decode_data(secret))
        return replace(
            issued,
            names=dns_names(self.tls, self.store.namespace),
            clients=self.settings.clients,
            certificate_user=self.settings.certificate_user,
            tokens=with_used(issued.tokens, self.settings.rotate or ""),
        )

    def _metadata(self, labels: Mapping[str, str]) -> Object:
        return {"labels": {**self.labels, **labels}, "annotations": {OWNER_ANNOTATION: self.inputs.owner}}

    def _create_authority(self) -> CertificateAuthority:
        """Generate the first CA, or one that replaces a lost CA whose certificates are still in use."""
        bundles = (decode_data(secret).get(CA_FILE, b"") for secret in self.store.signed_by(self._ca_owner))
        found = (match[0] for bundle in bundles for match in PEM_CERTIFICATE.finditer(bundle.decode(errors="replace")))
        previous = "".join(f"{certificate}\n" for certificate in dict.fromkeys(found)).encode()
        tokens = with_used("", self.settings.rotate_ca or "")  # A new CA needs no rotation.
        return self._store_authority(CertificateAuthority(new_authority(self._ca_owner), previous, tokens=tokens))

    def _store_authority(self, authority: CertificateAuthority) -> CertificateAuthority:
        name = generated_ca_name(self._ca_owner)
        self.store.write(name, self.store.find(name), authority.data(), self._metadata({}))
        return authority

    def _complete(self, authority: CertificateAuthority) -> CertificateAuthority:
        """Issue what is outdated, run the remaining steps of a rotation, and return the CA as it is afterward."""
        if authority.previous and not authority.cross:
            self._distribute_bundle(authority)
        secrets = self._update_all(authority)
        if not authority.previous:
            return authority
        if any(parse_record(decode_data(secret)).clients for secret in secrets):
            self._wait(secrets, "the applications to load their new client certificates", self.settings.overlap_s)
        authority = self._store_authority(replace(authority, previous=b""))
        self._update_all(authority)
        self.engine.info("rotated the CA and all its certificates")
        return authority

    def _distribute_bundle(self, authority: CertificateAuthority) -> None:
        """Make all Pods trust a CA before it signs for them, because the lost one cannot vouch for it.

        No handshake shows which CAs a Pod trusts, so this waits for as long as a Pod may take.
        """
        secrets = self.store.signed_by(self._ca_owner)
        stale = [secret for secret in secrets if parse_record(decode_data(secret)).authority != authority.digest]
        for secret in stale:
            data = {**decode_data(secret), CA_FILE: authority.bundle}
            self._users.refresh(self.store.write(name_of(secret), secret, data))
        self._wait(stale, "the Pods and applications to trust the new CA", max(LOAD_TIMEOUT_S, self.settings.overlap_s))

    def _update_all(self, authority: CertificateAuthority) -> list[Object]:
        """Update every Secret of the CA, wait for the Pods to load them, and return them.

        The Secret of another instance gets the certificates that its record describes.
        """
        secrets = [self._issue_own(authority)]
        for secret in self.store.signed_by(self._ca_owner):
            record = parse_record(decode_data(secret))
            if name_of(secret) != self.tls.secret_name and record.names:
                secrets.append(_reissue(self._users, authority, secret, record))
        self._users.await_loaded(secrets)
        return secrets

    def _issue_own(self, authority: CertificateAuthority) -> Object:
        name = self.tls.secret_name
        secret = self.store.find(name)
        data = issue(authority, self._wanted(secret), decode_data(secret))
        written = self.store.write(name, secret, data, self._metadata({CA_LABEL: self._ca_owner}))
        if data != decode_data(secret):
            self._users.refresh(written)
        return written

    def _wait(self, secrets: Sequence[Object], description: str, seconds: float) -> None:
        """Let time pass, unless no Pod runs with any of the Secrets."""
        if any(is_pod_running(pod) for secret in secrets for pod in self._users.mounting(secret)):
            Poll(f"{description} ({seconds:.0f} s)", seconds, SLOW_POLL_S, self.engine).until(lambda: False)


def cover_load_balancers(desired: AssignmentInputs, api: Api, engine: Engine) -> None:
    """Make a generated certificate cover the addresses in `desired.external`, and no former ones. Idempotent.

    Kubernetes assigns them after the certificate is first issued. Raises like `Issuer.reconcile`.
    """
    if pending := _with_new_addresses(desired, api):
        secret, wanted = pending
        users = CertificateUsers(api, desired.transport, desired.namespace, engine)
        authority = SecretStore(api, desired.namespace).authority(ca_owner_of(secret))
        users.await_loaded([_reissue(users, authority, secret, wanted)])


def describe_uncovered(desired: AssignmentInputs, api: Api) -> list[str]:
    """Return a line if `cover_load_balancers` would issue a certificate. Read-only. Raises KubeError."""
    return ["issue a certificate for the addresses of the load balancers"] if _with_new_addresses(desired, api) else []


def _with_new_addresses(desired: AssignmentInputs, api: Api) -> tuple[Object, Record] | None:
    """Return the Secret of a generated certificate and its new record, if the load balancers' addresses differ."""
    name = generated_certificate_name(desired.instance)
    if (desired.credentials or {}).get("tls") != name:
        return None
    secret = SecretStore(api, desired.namespace).find(name)
    issued = parse_record(decode_data(secret))
    hosts = {host for address in (desired.external or {}).values() for host in (address.hostname, *address.ips)}
    addresses = tuple(sorted(hosts - {"", *issued.names}))
    if secret is None or not issued.names or addresses == issued.addresses:
        return None
    return secret, replace(issued, addresses=addresses)


def _reissue(users: CertificateUsers, authority: CertificateAuthority, secret: Object, wanted: Record) -> Object:
    """Update an existing Secret if it is outdated, and return it."""
    data = issue(authority, wanted, decode_data(secret))
    if data == decode_data(secret):
        return secret
    written = SecretStore(users.api, users.namespace).write(name_of(secret), secret, data)
    users.refresh(written)
    return written
