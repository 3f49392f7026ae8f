"""The check that the CustomResourceDefinitions of an instance's optional objects are installed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiNotFoundError
from valkeyctl.kube.ownership import ObjectRef, plural_of


@dataclass(frozen=True)
class CustomKind:
    """The project that installs the CRD of a kind, and the spec key that creates an object of that kind."""

    project: str
    key: str


CUSTOM_KINDS: Mapping[str, CustomKind] = {
    "Certificate": CustomKind("cert-manager", "networking.tls.certificate.issuerRef"),
    "PodMonitor": CustomKind("the Prometheus Operator", "monitoring.podMonitor"),
    "PrometheusRule": CustomKind("the Prometheus Operator", "monitoring.prometheusRule"),
}


def refuse_missing_crds(api: Api, objects: Iterable[ObjectRef]) -> None:
    """Raise ChangeRefusedError if the API server does not serve a custom kind among `objects`. Read-only.

    Uses API discovery, which needs no RBAC rule for CustomResourceDefinitions. Also raises API errors.
    """
    for api_version, kind in sorted({(item.api_version, item.kind) for item in objects if item.kind in CUSTOM_KINDS}):
        try:
            plural_of(api, api_version, kind)
        except ApiNotFoundError as error:
            custom = CUSTOM_KINDS[kind]
            raise ChangeRefusedError(
                f"cannot create a {kind}, because its CustomResourceDefinition is not installed",
                where=custom.key,
                cause=f"the API server does not serve {kind} in {api_version}",
                remedy=f"Install {custom.project} before you deploy this instance, or remove `{custom.key}`.",
            ) from error
