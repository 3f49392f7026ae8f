"""The warnings of a program about a standing consent to lose data, and about an outdated list of instances."""

from collections.abc import Callable
from typing import Any

import pulumi
import pytest
from pulumi.runtime.sync_await import _sync_await

from tests.golden.render import record_config
from tests.support.specs import IN_MEMORY
from tests.unit.components.input_values import unknown
from tests.unit.components.recording import ARCHITECTURES, declare, record
from valkey_components import Namespace, ValkeyReplica

CONSENT = "`allowDataLoss` is set"


def cache(component: str, namespace: Any, **more: Any) -> None:
    args: Any = IN_MEMORY | {"replicas": 0, "namespace": namespace, **more}
    ValkeyReplica(component, args)


def warnings_of(program: Callable[[], None]) -> list[str]:
    return record(program, preview=True).warnings


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_consent_in_an_instance_is_named(architecture: str) -> None:
    (warning,) = declare(architecture, allowDataLoss=True).warnings
    assert warning.startswith(f"instance sessions: {CONSENT}")


def test_consent_in_the_defaults_is_named_for_each_instance_that_inherits_it() -> None:
    defaults = IN_MEMORY | {"architecture": "replica", "allowDataLoss": True}
    instances = {"a": {}, "b": {"allowDataLoss": False}}
    (warning,) = record_config({"valkey:defaults": defaults, "valkey:instances": instances}).warnings
    assert warning.startswith(f"instance a: {CONSENT}")


def test_consent_in_an_output_is_named_while_other_arguments_are_unknown() -> None:
    (warning,) = warnings_of(
        lambda: cache("a", "shop", image=unknown(), allow_data_loss=pulumi.Output.from_input(val=True))
    )
    assert CONSENT in warning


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
