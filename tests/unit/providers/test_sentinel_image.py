"""Tests of the dry run of the image of an instance's own Sentinels."""

from __future__ import annotations

import pytest

from tests.unit.components.recording import record
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.fake_dry_run_node import DryRunNode, ended
from tests.unit.providers.test_providers import props
from valkey_components import ValkeyFailover
from valkeyctl.operations.config.dry_run import ConfigRejectedError
from valkeyctl.providers.preflight import PreflightProvider

IMAGE = "example.com/sentinel:stable"


def test_unsupported_sentinel_image_is_refused_before_the_update(fake: FakeApi) -> None:
    program = record(
        lambda: dict(
            ValkeyFailover("cache", {"sentinel": {"image": IMAGE, "image_pull_secrets": [{"name": "pull"}]}}).summary
        )
    )
    olds = props(fake, objects=[], architecture="failover")
    news = {**olds, "sentinel_start": program["Preflight cache"].inputs["sentinel_start"]}
    node = DryRunNode(fake, lambda _spec: ended(64, "it has no valkey-server"))
    with pytest.raises(ConfigRejectedError, match=f"image {IMAGE} is not a supported Valkey"):
        PreflightProvider().on_update(olds, news)
    assert node.jobs[0]["spec"]["template"]["spec"]["imagePullSecrets"] == [{"name": "pull"}]
