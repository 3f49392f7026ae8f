"""The warnings of a program about an outdated list of instances."""

from collections.abc import Callable
from typing import Any

import pulumi
import pytest
from pulumi.runtime.sync_await import _sync_await

from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import record
from valkey_components import Namespace, ValkeyReplica


def cache(component: str, namespace: Any, **more: Any) -> None:
    args: Any = IN_MEMORY | {"replicas": 0, "namespace": namespace, **more}
    ValkeyReplica(component, args)


def warnings_of(program: Callable[[], None]) -> list[str]:
    return record(program, preview=True).warnings


def test_removed_instance_that_is_still_listed_is_reported() -> None:
    (warning,) = warnings_of(lambda: cache("kept", Namespace("shop", instances=["kept", "gone"]).namespace))
    assert warning.startswith("Namespace shop: `instances` lists gone")
    assert "deletes it, and its data" in warning


@pytest.mark.parametrize(
    "mistake", [lambda shop: cache("one", shop, replicas=-1), lambda _: pulumi.Config().require("missing")]
)
def test_failed_program_reports_no_removal(mistake: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    warnings = []
    monkeypatch.setattr("pulumi.log.warn", lambda text, *_: warnings.append(text))
    with pytest.raises(pulumi.RunError):
        warnings_of(lambda: mistake(Namespace("shop", instances=["one", "two"]).namespace))
    assert warnings == []


def test_rename_without_the_list_reports_both_names() -> None:
    old, new = warnings_of(lambda: cache("new", Namespace("shop", instances=["old"]).namespace))
    assert "lists old" in old
    assert "lacks new" in new


def test_instance_of_the_same_name_in_another_namespace_does_not_hide_a_removal() -> None:
    def program() -> None:
        Namespace("a", instances=["cache"])
        cache("b-cache", Namespace("b", instances=["cache"]).namespace, name="cache")

    (warning,) = warnings_of(program)
    assert warning.startswith("Namespace a: `instances` lists cache")


def test_correct_list_causes_no_warning_despite_a_blocking_call_and_a_plain_namespace() -> None:
    def program() -> None:
        shop = Namespace("shop", instances=["one", "two"])
        _sync_await(shop.urn.future())  # As in a provider function.
        cache("one", shop.namespace)
        cache("renamed-component", "shop", name="two")
        cache("elsewhere", "other")

    assert warnings_of(program) == []


def test_single_name_in_place_of_the_list_is_refused() -> None:
    with pytest.raises(pulumi.RunError, match="must be a list"):
        Namespace("shop", instances="cache")
