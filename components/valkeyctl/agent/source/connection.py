"""Connections from an agent to the source, with the password and certificates that the desired state names."""

import ssl
from collections.abc import Mapping

from valkeyctl.agent.server.client import info_fields, replication_info
from valkeyctl.dataplane.connection.tls import CERT_FILE, KEY_FILE, load_pair
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection, socket_handshake
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import one_line
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import SecretReference, SourceConfig
from valkeyctl.kube.secrets import read_keys

TIMEOUT_S = 5.0
"""Seconds to wait for a connection and for each reply. A large source does not reply while it forks."""
DEMOTION_WAIT_S = 0.5
"""Seconds for which one observation waits for the demotion of the source."""
DEMOTION_POLL_S = 0.01
"""Seconds between the queries of that wait. Once the source is demoted, no site accepts writes until that is seen."""
PERMISSIONS_REMEDY = "Allow the source's user `+info +replconf +psync`. Most managed services do not allow replication."
_CREDENTIALS_REMEDY = "Check `username` and `passwordSecret`. A password must not end with an unintended newline."


def connect(api: Api, namespace: str, source: SourceConfig) -> ServerConnection:
    """Return an authenticated connection to the source. The Secrets are read on every call.

    Raises a ValkeyctlError that contains no password.
    """
    password = read_password(api, namespace, source)
    context = tls_context(api, namespace, source)
    handshake = socket_handshake(context, source.server_name or source.host)
    try:
        link = ServerConnection(source.host, source.port, TIMEOUT_S, handshake)
        refusal = link.authenticate(password, source.username) if password else None
    except (OSError, MalformedReplyError) as error:
        raise _unreachable(source, error) from error
    if refusal is None:
        return link
    link.close()
    # A server that does not know `AUTH` quotes its arguments.
    cause = one_line(refusal.text.partition(", with args")[0].replace(password, "[redacted]"))
    raise ValkeyctlError(f"{source.address} rejected the credentials", cause=cause, remedy=_CREDENTIALS_REMEDY)


def read_info(link: ServerConnection, source: SourceConfig) -> Mapping[str, str]:
    """Return the fields of the source's `INFO`, with the calls of each command. Raises a ValkeyctlError."""
    try:
        reply = link.execute(("INFO", "all"))[0]
        if not isinstance(reply, RawErrorReply):
            return info_fields(reply)
    except (OSError, MalformedReplyError) as error:
        raise _unreachable(source, error) from error
    remedies = {"NOAUTH": _CREDENTIALS_REMEDY, "NOPERM": PERMISSIONS_REMEDY}
    remedy = remedies.get(reply.code, "")
    raise ValkeyctlError(f"{source.address} rejected INFO", cause=one_line(reply.text), remedy=remedy)


def await_demotion(link: ServerConnection, source: SourceConfig, name: str) -> None:
    """Give the connection a `name`, and wait briefly for the source to become a replica. Raises a ValkeyctlError."""
    try:
        link.execute(("HELLO", 2, "SETNAME", name))  # Unlike `CLIENT SETNAME`, it needs no ACL rule.
        Poll("the fence", DEMOTION_WAIT_S, DEMOTION_POLL_S).until(lambda: replication_info(link).is_replica)
    except (OSError, MalformedReplyError) as error:
        raise _unreachable(source, error) from error


def read_password(api: Api, namespace: str, source: SourceConfig) -> str:
    """Return the source's password, or "" if it needs none. Raises SecretMissingError or another KubeError."""
    return _read_value(api, namespace, source.password, source.key)


def tls_context(api: Api, namespace: str, source: SourceConfig) -> ssl.SSLContext | None:
    """Return a context that verifies the source's certificate and name, or None without TLS. Raises ValkeyctlError."""
    if not source.tls:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate CA is sufficient.
    try:
        if ca_bundle := _read_value(api, namespace, source.ca, source.key):
            context.load_verify_locations(cadata=ca_bundle.encode("ascii", "ignore").decode())
        else:
            context.load_default_certs()
        if name := source.certificate_secret:
            load_pair(context, *read_keys(api, namespace, name, [CERT_FILE, KEY_FILE], source.key))
    except OSError as error:
        raise ValkeyctlError(
            f"the Secrets in `{source.key}.tls` are invalid",
            cause=str(error),
            remedy="Store PEM certificates in them, and the unencrypted key of the client certificate.",
        ) from error
    return context


def _read_value(api: Api, namespace: str, reference: SecretReference | None, setting: str) -> str:
    if reference is None:
        return ""
    return read_keys(api, namespace, str(reference["secretName"]), [str(reference["key"])], setting)[0]


def _unreachable(source: SourceConfig, error: Exception) -> ValkeyctlError:
    if isinstance(error, ssl.SSLError):
        remedy = "Check that the source uses TLS, and check `tls.caSecret`, `tls.serverName`, `tls.certificateSecret`."
    else:
        remedy = (
            "Check `host` and `port`, whether the source requires `tls` or a client certificate, and that its "
            "NetworkPolicy admits the instance's Pods."
        )
    return ValkeyctlError(f"cannot connect to {source.address}", cause=one_line(str(error)), remedy=remedy)
