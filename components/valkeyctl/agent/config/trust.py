"""The CAs that the local server trusts, and the certificate field by which it logs clients in (ADR 20).

Both come from the Pod template instead of the ConfigMap, so that no server ever has the field of one spec and the CAs
of another.
"""

import threading

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import read_consistent, read_text, replace_file
from valkeyctl.dataplane.auth.client_cas import restricted_bundle
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE

TRUSTED_FILE = "trusted.crt"
"""The file with the instance's CAs, followed by those of `clientAuth.ca`. It exists only with that key."""
_lock = threading.Lock()


def client_auth_settings(environment: Environment) -> dict[str, str]:
    """Return the directives for `clientAuth.ca` and `clientAuth.certificateUser`."""
    settings: dict[str, str] = {}
    if environment.client_cas is not None:
        settings["tls-ca-cert-file"] = str(environment.run / TRUSTED_FILE)
    if environment.certificate_user:
        settings["tls-auth-clients-user"] = environment.certificate_user
    return settings


def write_trusted_cas(environment: Environment) -> list[str]:
    """Update `TRUSTED_FILE` from the mounts, and return why each source that it omits is unusable.

    A client's CA must not keep the server from starting or from loading a renewed certificate. Idempotent and
    thread-safe. Raises OSError.
    """
    if environment.tls is None or environment.client_cas is None:
        return []
    problems: list[str] = []
    with _lock:
        sources = sorted(environment.client_cas.glob("*.crt"))
        files = read_consistent((environment.tls / CA_FILE, environment.tls / CERT_FILE, *sources))
        own_cas, own_chain, *mounted = (content.decode(errors="replace") for content in files.values())
        has_login = bool(environment.certificate_user)
        bundles = [own_cas.rstrip() + "\n"]
        for source, pem in zip(sources, mounted, strict=True):
            try:
                bundles.append(restricted_bundle(pem, require_uri_host=has_login, own_chain=own_chain))
            except ValueError as error:
                problems.append(f"the server does not trust networking.tls.clientAuth.ca[{source.stem}]: {error}")
        text = "".join(bundles)
        if text.strip() != read_text(environment.run / TRUSTED_FILE).strip():
            replace_file(environment.run / TRUSTED_FILE, text.encode())
    return problems
