"""The TLS protocols and ciphers of a set of Sentinels, which an annotation of their Pods records. Pure."""

import json
from collections.abc import Mapping

from valkeyctl.kube.api.objects import Object, annotation_of

#: The directives under `config` that also apply to Sentinels.
SENTINEL_TLS_DIRECTIVES = ("tls-ciphers", "tls-ciphersuites", "tls-prefer-server-ciphers", "tls-protocols")
_ANNOTATION = "valkeyctl/tls-settings"


def sentinel_tls_settings(config: Mapping[str, object]) -> dict[str, str]:
    """Return the entries of `config` that apply to Sentinels."""
    return {name: str(config[name]) for name in SENTINEL_TLS_DIRECTIVES if name in config}


def tls_annotations(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the annotations of a Sentinel Pod with these settings."""
    return {_ANNOTATION: json.dumps(dict(settings), sort_keys=True)} if settings else {}


def recorded_tls_settings(pod: Object) -> dict[str, str]:
    """Return the settings of a Sentinel Pod or Pod template."""
    return json.loads(annotation_of(pod, _ANNOTATION) or "{}")
