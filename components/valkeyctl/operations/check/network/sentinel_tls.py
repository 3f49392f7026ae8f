"""The checks of an instance's TLS protocols and ciphers against those of its Sentinels."""

import ssl
from collections.abc import Mapping

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import sentinel_set_name
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.records.sentinel_tls import recorded_tls_settings, sentinel_tls_settings
from valkeyctl.kube.secrets import is_pod_running
from valkeyctl.operations.inputs.change import Change

_TLS_1_3 = "tlsv1.3"
_DEFAULT_PROTOCOLS = f"tlsv1.2 {_TLS_1_3}"
_DEFAULT_SUITES = "TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256"


def check_sentinel_tls(change: Change) -> None:
    """Refuse protocols or ciphers that the running Sentinels lack, and name the owner of shared ones that differ.

    Servers apply a change at once, but Sentinels are replaced one at a time. Without a common choice, an old Sentinel
    could reach neither the primary nor its new peers. Raises ChangeRefusedError or KubeError.
    """
    new = change.as_pause
    config = new.sentinel_config
    if new.tls is None or (new.has_servers and config is None):
        return
    set_name = config.set_name if config else new.instance
    if new.has_servers:
        desired = sentinel_tls_settings(new.live_settings)
    else:
        desired = recorded_tls_settings(dict(new.pod_templates[0].template)) if new.pod_templates else {}
    pods: list[Object] = SentinelDiscovery(new.api, new.namespace, set_name).pods()
    running = [recorded_tls_settings(pod) for pod in pods if is_pod_running(pod)]
    owner = set_name.removesuffix(sentinel_set_name(""))
    for current in running:
        if not new.paused and (name := disjoint_directive(current, desired)):
            raise ChangeRefusedError(
                f"the running Sentinels of {owner} could not connect with this `{name}`",
                where=f"config.{name}",
                cause=f"it has nothing in common with theirs, which is {current.get(name) or 'the default'}",
                remedy=f"Allow both the old and the new choice in `config` of {owner} first, and remove the old one in "
                "a later `pulumi up`.",
            )
    if config is None or config.own:
        return
    if differing := [name for name in desired if any(one.get(name) != desired[name] for one in running or [{}])]:
        change.engine.warn(
            f"config: the shared Sentinels belong to {owner}, and follow its TLS settings. Set "
            f"{', '.join(f'`{name}`' for name in differing)} to the same value in `config` of {owner}."
        )


def disjoint_directive(first: Mapping[str, str], second: Mapping[str, str]) -> str:
    """Return the directive that makes a handshake between peers with these settings fail, or "". Pure."""
    protocols = _protocols(first) & _protocols(second)
    if not protocols:
        return "tls-protocols"
    # Peers choose the newest common protocol, and do not fall back if it has no common cipher.
    if _TLS_1_3 in protocols:
        return "" if _suites(first) & _suites(second) else "tls-ciphersuites"
    try:
        return "" if _ciphers(first) & _ciphers(second) else "tls-ciphers"
    except ssl.SSLError:
        return ""  # This machine's OpenSSL lacks those ciphers. The dry run tests them on a server.


def _protocols(settings: Mapping[str, str]) -> set[str]:
    return set((settings.get("tls-protocols") or _DEFAULT_PROTOCOLS).lower().split())


def _suites(settings: Mapping[str, str]) -> set[str]:
    return set((settings.get("tls-ciphersuites") or _DEFAULT_SUITES).split(":"))


def _ciphers(settings: Mapping[str, str]) -> set[str]:
    """Expand the OpenSSL cipher list, which applies up to TLS 1.2. Raises ssl.SSLError if it selects none."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_ciphers(settings.get("tls-ciphers") or "DEFAULT")
    return {cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"].lower() != _TLS_1_3}
