"""The checks of a generated certificate, and of the CAs of clients."""

from valkeyctl.dataplane.auth.client_cas import restricted_bundle
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.secrets import mounted_certificates
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.instance import ClientCaInputs, PendingObject
from valkeyctl.operations.steps.certificates.contents import parse_record
from valkeyctl.operations.steps.certificates.issuer import is_new_token
from valkeyctl.operations.steps.certificates.store import CONFIG_PATH, SecretStore, ca_owner_of


def check_client_cas(change: Change) -> None:
    """Refuse an entry of `clientAuth.ca` that the servers would not trust.

    In `check`, a missing source is only a warning. Raises ChangeRefusedError, SecretMissingError or another KubeError.
    """
    tls = change.new.tls
    if tls is None:
        return
    has_login = bool(tls.generated and tls.generated.certificate_user)
    for index, source in enumerate(tls.client_cas or ()):
        where = f"networking.tls.clientAuth.ca[{index}]"
        pem = _read_client_ca(change, source)
        if pem is None:
            missing = SecretMissingError(
                f"namespace {change.new.namespace} has no {source.kind} '{source.name}' with the key '{source.key}'",
                where=where,
                remedy=f"Create the {source.kind}, or correct the entry.",
            )
            change.report_missing(missing, PendingObject(source.kind, source.name, change.new.namespace))
            continue
        try:
            restricted_bundle(pem, require_uri_host=has_login)
        except ValueError as error:
            raise ChangeRefusedError(
                f"key '{source.key}' of {source.kind} '{source.name}' is not a usable CA bundle",
                where=where,
                cause=str(error),
                remedy="Store the certificates of the clients' CAs there, as PEM.",
            ) from error


def _read_client_ca(change: Change, source: ClientCaInputs) -> str | None:
    new = change.new
    found = new.api.find(path_of("v1", f"{source.kind.lower()}s", new.namespace, source.name))
    if source.kind == "ConfigMap":
        entries: dict[str, str] = (found and found.get("data")) or {}
        return entries.get(source.key)
    value = decode_data(found).get(source.key)
    return None if value is None else value.decode(errors="replace")


def refuse_valid_certificates(change: Change) -> None:
    """Refuse a user with a password as whom an earlier generated certificate would still log in.

    Valkey has no revocation list, so only a new CA invalidates a certificate. Raises ChangeRefusedError or KubeError.
    """
    new = change.new
    settings = new.tls and new.tls.generated
    if new.tls is None or settings is None or not settings.certificate_user:
        return
    store = SecretStore(new.api, new.namespace)
    logins = parse_record(decode_data(store.find(new.tls.secret_name))).logins
    names = [user.name for user in new.users if user.enabled and user.name in logins]
    exposed = [name for name in names if name not in settings.certificate_users]
    authority = store.find_authority(new.instance) if exposed else None
    if authority and not authority.previous and not is_new_token(authority.tokens, settings.rotate_ca):
        raise ChangeRefusedError(
            f"a certificate that was issued earlier would still log in as user {exposed[0]}",
            where="users",
            cause="a certificate stays valid for as long as its CA is trusted",
            remedy=f"Give the user another name, or set `{CONFIG_PATH}.rotateCa` to a new value in the same update.",
        )


def refuse_ca_change(change: Change) -> None:
    """Refuse to move running Pods between their own generated CA and that of shared Sentinels.

    Raises ChangeRefusedError, SecretMissingError or another KubeError.
    """
    new = change.new
    settings = new.tls and new.tls.generated
    if new.tls is None or settings is None or new.tls.secret_name not in map(mounted_certificates, change.running):
        return
    store = SecretStore(new.api, new.namespace)
    current = ca_owner_of(store.find(new.tls.secret_name))
    if not current:
        return
    desired = store.sentinels_ca_owner(settings.shared_sentinels) if settings.shared_sentinels else new.instance
    if current != desired:
        raise ChangeRefusedError(
            f"cannot change from the CA of {current} to that of {desired} while Pods are running",
            where=CONFIG_PATH,
            cause="an instance has the CA of its Sentinels, and Pods with different CAs cannot connect to each other",
            remedy="Revert the change, and apply `paused: true` first.",
        )
