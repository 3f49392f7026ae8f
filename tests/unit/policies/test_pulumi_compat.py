"""The start-up self-check, and the confinement of Pulumi's internals to one module."""

import re
from pathlib import Path

import pulumi_policy.policy
import pytest

from policies import pack, pulumi_compat
from policies.pulumi_compat import IncompatibleSdkError, self_check, stack_from_environment


async def coroutine_method(_self: object, _request: object, _context: object) -> None:
    """A method of a servicer that has moved to `grpc.aio`."""


def test_installed_sdk_passes() -> None:
    self_check()


@pytest.mark.parametrize(
    ("target", "value", "cause"),
    [
        ("pulumi_policy.policy._PolicyAnalyzerServicer", object, "AnalyzeStack does not exist"),
        ("pulumi_policy.PolicyPack.__init__", lambda _self: None, "PolicyPack does not use"),
        ("policies.pulumi_compat._REQUEST_FIELDS", {"AnalyzeRequest": ("gone",)}, "AnalyzeRequest.gone"),
        ("pulumi_policy.policy._PolicyAnalyzerServicer.AnalyzeStack", lambda _self: None, "does not select policies"),
        ("pulumi_policy.policy._PolicyAnalyzerServicer.Configure", coroutine_method, "Configure is not a plain method"),
        ("policies.pulumi_compat._is_unknown", lambda _value: False, "an unknown value"),
        ("policies.pulumi_compat.SPECIAL_SECRET_SIG", "another", "a secret"),
    ],
    ids=["method", "servicer lookup", "protocol field", "policy selection", "coroutine", "unknown", "secret"],
)
def test_sdk_change_is_detected(monkeypatch: pytest.MonkeyPatch, target: str, value: object, cause: str) -> None:
    monkeypatch.setattr(target, value)
    with pytest.raises(IncompatibleSdkError, match=cause):
        self_check()


def test_pack_does_not_start_with_an_incompatible_sdk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(pulumi_policy.policy, "_PolicyAnalyzerServicer")
    with pytest.raises(IncompatibleSdkError, match="_PolicyAnalyzerServicer does not exist"):
        pack.register()


@pytest.mark.parametrize("missing", ["PULUMI_PROJECT", "PULUMI_STACK"])
def test_stack_name_needs_project_and_stack(monkeypatch: pytest.MonkeyPatch, missing: str) -> None:
    monkeypatch.delenv("PULUMI_ORGANIZATION", raising=False)
    monkeypatch.setenv("PULUMI_PROJECT", "team")
    monkeypatch.setenv("PULUMI_STACK", "prod")
    assert str(stack_from_environment().name) == "organization/team/prod"
    monkeypatch.delenv(missing)
    assert stack_from_environment().name is None


def test_no_other_module_imports_a_submodule_of_the_sdks() -> None:
    """import-linter cannot distinguish the submodules of an external package."""
    compat = Path(pulumi_compat.__file__)
    internal = re.compile(r"^\s*(from|import) pulumi(_policy)?\.", re.MULTILINE)
    assert [file for file in compat.parent.rglob("*.py") if internal.search(file.read_text())] == [compat]
