"""When `diff` leaves the comparison to the engine, which would skip an update whose inputs are equal."""

import pytest
from pulumi import dynamic

from valkeyctl.operations.inputs.props import UNKNOWN
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.run import Request

OLDS = {"instance": "cache", "replicas": 1.0, "layout": "planned"}


class Drifted(Provider):
    """A resource that always needs an update, and whose `check` adds an input."""

    replace_keys = ("instance",)

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        return {**super().on_check(olds, news, request), "layout": "planned"}

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        return dynamic.DiffResult(changes=True, replaces=super().on_diff(olds, news, request).replaces)


@pytest.fixture(autouse=True)
def _serve_one_resource(one_run: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.providers.run.find_request_urn", lambda: "urn:cache")


def decision(provider: Provider, news: Props, outputs: Props = OLDS) -> bool | None:
    return provider.diff("id", outputs, provider.check(OLDS, news).inputs).changes


@pytest.mark.parametrize("change", [{"replicas": 2}, {"replicas": None}, {"replicas": UNKNOWN}, {"paused": True}])
def test_engine_lists_a_changed_input(change: Props) -> None:
    assert decision(Drifted(), OLDS | change) is None


@pytest.mark.parametrize(
    "change",
    [{}, {"replicas": 1, "paused": None}, {"layout": None}, {"instance": "other"}],
    ids=["drift", "equal values", "added by check", "replacement"],
)
def test_provider_decides_what_the_engine_would_miss(change: Props) -> None:
    assert decision(Drifted(), OLDS | change) is True


def test_refreshed_output_is_no_changed_input() -> None:
    assert decision(Drifted(), OLDS, outputs=OLDS | {"layout": "observed"}) is True


def test_input_that_needs_no_update_causes_none() -> None:
    assert decision(Provider(), OLDS | {"replicas": 2}) is False
