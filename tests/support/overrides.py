"""Overrides of the instance `valkey/sessions` in a fake API server."""

from copy import deepcopy

from valkeyctl.kube.labels import OVERRIDES_KEY
from valkeyctl.kube.records.desired_state import desired_state_path
from valkeyctl.kube.records.overrides import Override, OverrideKind, Overrides, render_overrides

PATH = desired_state_path("valkey", "sessions")


def override(kind, *, expired=False, **fields):
    expires = "2001-01-01T01:00:00Z" if expired else "2999-01-01T00:00:00Z"
    return Override(kind=kind, author="ann", reason="incident", time="2001-01-01T00:00:00Z", expires=expires, **fields)


def setting(name, value, spec_value=None, *, expired=False):
    spec_value = None if spec_value is None else str(spec_value)
    return override(OverrideKind.SETTING, expired=expired, subject=name, value=str(value), spec_value=spec_value)


def put_overrides(fake, *entries, path=PATH):
    """Replace the record, and keep the rest of the desired-state ConfigMap."""
    stored = deepcopy(fake.objects.get(path, {}))
    stored.setdefault("data", {})[OVERRIDES_KEY] = render_overrides(Overrides(entries))
    fake.put(path, stored)
