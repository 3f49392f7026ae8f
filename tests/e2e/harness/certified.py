"""Certificates for an instance, as somebody brings them who has an authority."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.certificates import Authority
from tests.e2e.harness import direct
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

SECRET = "certificates"  # noqa: S105 - a name
#: The kubelet updates a mounted Secret within about a minute, and Sentinels then restart one at a time.
RENEWAL_TIMEOUT_S = 240


class Certified:
    """A namespace with the certificates of an instance, and how they are renewed."""

    def __init__(
        self,
        sandbox: Sandbox,
        kube: Kube,
        folder: Path,
        *,
        secret: str = SECRET,
        instances: Sequence[str] = (INSTANCE,),
    ) -> None:
        """Create the namespace, and in it the Secret `secret` with one certificate for all `instances`."""
        self._authority, self._kube, self._namespace = Authority(folder), kube, sandbox.namespace
        self._secret = secret
        domain = f"{sandbox.namespace}.svc"
        services = [f"{name}{one}.{domain}" for name in instances for one in ("", "-rw", "-ro", "-sentinel")]
        # As the harness asks for them.
        services += [one.partition(".")[0] for one in services]
        self.names = [
            *(f"*.{name}-{one}.{domain}" for name in instances for one in ("headless", "sentinel")),
            *services,
        ]
        kube.create_namespace(sandbox.namespace)
        kube.create("secrets", sandbox.namespace, {"metadata": {"name": secret}, "stringData": self._new()})

    def renew(self) -> None:
        """Another certificate by the same authority, as long before the former one runs out."""
        self._kube.patch("secrets", self._namespace, self._secret, {"stringData": self._new()})

    def spoil(self) -> None:
        """A key that is another certificate's."""
        self._kube.patch(
            "secrets",
            self._namespace,
            self._secret,
            {"stringData": {"tls.key": self._authority.secret("x")["tls.key"]}},
        )

    def _new(self) -> dict[str, str]:
        return self._authority.secret(*self.names)


def served_certificates(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the fingerprint of the certificate that each server and Sentinel presents, by Pod name.

    Pods that do not accept connections are left out.
    """
    found: dict[str, str] = {}
    for name, door in (("valkey", direct.SERVER), ("valkey-sentinel", direct.SENTINEL)):
        for pod in kube.items("pods", namespace, f"app.kubernetes.io/name={name}"):
            with suppress(direct.UnreachableError):
                found[pod["metadata"]["name"]] = direct.certificate(pod, door)
    return found


def await_renewed(kube: Kube, namespace: str, before: dict[str, str]) -> None:
    """Wait until every Pod in `before`, a result of `served_certificates`, presents a different certificate."""

    def renewed() -> bool:
        now = served_certificates(kube, namespace)
        return before.keys() <= now.keys() and not set(before.values()) & set(now.values())

    eventually("every Pod presents the renewed certificate", renewed, timeout_s=RENEWAL_TIMEOUT_S, pause_s=2)
