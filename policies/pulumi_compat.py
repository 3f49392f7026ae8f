"""Every use of Pulumi's undocumented interfaces in the policy pack.

The public API of pulumi-policy cannot validate a whole profile, observe resources whichever rules are enabled,
identify the secrets in the stack config, or register one policy for both resources and the stack. This module provides
those features. It depends on:

- the private gRPC servicer of pulumi-policy, and the fields of the analyzer protocol's requests;
- the SDK's encoding of secrets and unknown values;
- the `PULUMI_*` environment variables of the Python language host, only if an old CLI does not call `ConfigureStack`.

`self_check` and the imports verify the first two at start-up. Without them a rule could pass in silence, so the pack
stops instead. It is therefore safe for requirements.txt to accept later versions of both SDKs.
"""

import inspect
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Protocol

import grpc
import pulumi_policy.policy
from google.protobuf import json_format, struct_pb2
from pulumi_policy import (
    Policy,
    PolicyPack,
    PolicyResource,
    ResourceValidationPolicy,
    StackValidationArgs,
    StackValidationPolicy,
)

from .model import UNKNOWN, Resource, Stack, StackName
from .parsing import at

#: The versions that the internals were verified with.
VERIFIED_VERSIONS = "pulumi==3.272.0 pulumi-policy==1.21.0"


class IncompatibleSdkError(Exception):
    """The installed Pulumi SDKs lack an internal interface that the pack depends on."""

    def __init__(self, cause: str) -> None:
        super().__init__(
            "the policy pack cannot run with the installed versions of pulumi and pulumi-policy\n"
            f"  cause: {cause}\n"
            f"  fix:   run `pip install {VERIFIED_VERSIONS}`, or adapt the pack's pulumi_compat.py"
        )


try:
    from pulumi.runtime import get_config_env
    from pulumi.runtime.proto import analyzer_pb2
    from pulumi_policy.deserialize import SPECIAL_SECRET_SIG, SPECIAL_SIG_KEY
    from pulumi_policy.proxy import UnknownValueError, _is_unknown  # pyright: ignore[reportPrivateUsage]
except ImportError as error:
    raise IncompatibleSdkError(str(error)) from error

_SERVICER = "_PolicyAnalyzerServicer"
_OVERRIDDEN_METHODS = ("ConfigureStack", "Configure", "Remediate", "Analyze", "AnalyzeStack")
#: The fields of the analyzer protocol that this module reads or clears, by message type.
_REQUEST_FIELDS = {
    "AnalyzerStackConfigureRequest": ("organization", "project", "stack", "config", "config_secret_keys", "dry_run"),
    "ConfigureAnalyzerRequest": ("policyConfig",),
    "PolicyConfig": ("properties", "enforcementLevel"),
    "AnalyzeRequest": ("urn", "type", "name", "properties", "options", "provider"),
    "AnalyzerResourceOptions": ("protect", "ignoreChanges", "aliases"),
    "AnalyzeStackRequest": ("resources",),
    "AnalyzerResource": ("properties", "provider"),
}
_ENCODED_UNKNOWN = "04da6b54-80e4-46f7-96ec-b56ff0331ba9"
_ENCODED_SECRET = {"4dabf18193072939515e22adb298388d": "1b47061264138c4ac30d75fd1eb44270", "value": ""}
_HELM_TYPE_PREFIX = "kubernetes:helm.sh/"

ProfileValidator = Callable[[Mapping[str, Mapping[str, Any]]], Iterable[str]]


class Observer(Protocol):
    """The receiver of the data that the public API does not pass to a policy."""

    def configure(self, stack: Stack) -> None:
        """Record the stack, before any resource."""

    def set_advisory(self, rules: set[str]) -> None:
        """Record the rules that the profile makes advisory, before any resource."""

    def observe(self, resource: Resource) -> None:
        """Record a resource, before its policies run."""


def self_check() -> None:
    """Raise IncompatibleSdkError unless the installed SDKs have the internals that this module depends on."""
    if problems := [*_servicer_problems(), *_protocol_problems(), *_encoding_problems()]:
        raise IncompatibleSdkError("; ".join(problems))


def _servicer_problems() -> Iterator[str]:
    servicer = getattr(pulumi_policy.policy, _SERVICER, None)
    if servicer is None:
        yield f"pulumi_policy.policy.{_SERVICER} does not exist"
        return
    for name in _OVERRIDDEN_METHODS:
        method = getattr(servicer, name, None)
        if method is None:
            yield f"{_SERVICER}.{name} does not exist"
        elif inspect.iscoroutinefunction(method) or len(inspect.signature(method).parameters) != 3:
            yield f"{_SERVICER}.{name} is not a plain method of a request and its context"
    # Replacing the class takes effect only if PolicyPack resolves it by name when it starts the server.
    if _SERVICER not in PolicyPack.__init__.__code__.co_names:
        yield f"PolicyPack does not use {_SERVICER}"
    # If policies were selected in another way, one half of a `ResourceAndStackPolicy` would be skipped silently.
    for name, kind in (("Analyze", "ResourceValidationPolicy"), ("AnalyzeStack", "StackValidationPolicy")):
        if hasattr(servicer, name) and not {"isinstance", kind} <= set(getattr(servicer, name).__code__.co_names):
            yield f"{_SERVICER}.{name} does not select policies by their class"


def _protocol_problems() -> Iterator[str]:
    for name, fields in _REQUEST_FIELDS.items():
        message = analyzer_pb2.DESCRIPTOR.message_types_by_name.get(name)
        present = message.fields_by_name if message is not None else ()
        yield from (f"the analyzer protocol has no field {name}.{field}" for field in fields if field not in present)
    if not hasattr(analyzer_pb2, "ADVISORY"):
        yield "the analyzer protocol has no enforcement level ADVISORY"


def _encoding_problems() -> Iterator[str]:
    """Decode a value of each kind as the engine sends it. A rule would otherwise take either for an ordinary value."""
    if _decode(_ENCODED_UNKNOWN) is not UNKNOWN:
        yield "the SDK does not recognize an unknown value"
    if _decode(_ENCODED_SECRET, mask_secrets=True) is not UNKNOWN:
        yield "the SDK does not recognize a secret"


def install_hooks(validate_profile: ProfileValidator, observer: Observer) -> None:
    """Make `PolicyPack` serve the engine with `hooked_servicer`. Call this once, before creating the `PolicyPack`.

    Raises IncompatibleSdkError if `self_check` fails.
    """
    self_check()
    setattr(pulumi_policy.policy, _SERVICER, hooked_servicer(validate_profile, observer))


def hooked_servicer(validate_profile: ProfileValidator, observer: Observer) -> Any:
    """Return a subclass of the SDK's gRPC servicer that calls two hooks.

    `validate_profile` receives the whole profile, including names that the engine does not recognize, before any rule
    runs. If it yields errors, the preview or update fails. Policies must take the properties of a resource from
    `observer`, because the servicer strips them from the request.
    """
    base: Any = getattr(pulumi_policy.policy, _SERVICER)

    class HookedServicer(base):
        def ConfigureStack(self, request: Any, context: Any) -> Any:  # noqa: N802
            # The engine decrypts the config. It reports a structured value as secret if any part of it is.
            plain = {key: value for key, value in request.config.items() if key not in request.config_secret_keys}
            name = _stack_name(request.organization, request.project, request.stack)
            observer.configure(Stack(name, plain, secrets_removed=True, is_preview=request.dry_run))
            return super().ConfigureStack(request, context)

        def Configure(self, request: Any, context: Any) -> Any:  # noqa: N802
            profile = {name: json_format.MessageToDict(rule.properties) for name, rule in request.policyConfig.items()}
            if errors := list(validate_profile(profile)):
                context.abort(grpc.StatusCode.INVALID_ARGUMENT, "\n".join(["invalid policy profile", *errors]))
            observer.set_advisory(
                {name for name, rule in request.policyConfig.items() if rule.enforcementLevel == analyzer_pb2.ADVISORY}
            )
            return super().Configure(request, context)

        def Remediate(self, request: Any, context: Any) -> Any:  # noqa: N802
            _strip_properties(request)
            return super().Remediate(request, context)

        def Analyze(self, request: Any, context: Any) -> Any:  # noqa: N802
            observer.observe(_resource_from_request(request))
            _strip_properties(request)
            return super().Analyze(request, context)

        def AnalyzeStack(self, request: Any, context: Any) -> Any:  # noqa: N802
            for resource in request.resources:
                _strip_properties(resource, keep="metadata")
            return super().AnalyzeStack(request, context)

    return HookedServicer


def _strip_properties(message: Any, keep: str = "") -> None:
    """Remove the provider and every property except `keep` from a request.

    The SDK deserializes them again for each policy, which would dominate the time of a preview.
    """
    kept = struct_pb2.Struct()
    if keep in message.properties.fields:
        kept.fields[keep].CopyFrom(message.properties.fields[keep])
    message.properties.CopyFrom(kept)
    message.ClearField("provider")


class ResourceAndStackPolicy(ResourceValidationPolicy, StackValidationPolicy):
    """A policy that validates each resource and then the whole stack, under one name.

    The servicer selects policies with `isinstance`, so it calls `validate` in both phases.
    """

    def __init__(
        self,
        name: str,
        description: str,
        validate_resource: Callable[..., None],
        validate_stack: Callable[..., None],
        **options: Any,
    ) -> None:
        """Create the policy. `options` are the keyword arguments of `pulumi_policy.Policy`."""
        Policy.__init__(self, name, description, **options)
        self._validate_resource = validate_resource
        self._validate_stack = validate_stack

    def validate(self, args: Any, report_violation: Any) -> None:
        """Validate a resource or the stack, depending on the type of `args`."""
        validate = self._validate_stack if isinstance(args, StackValidationArgs) else self._validate_resource
        validate(args, report_violation)

    def has_validation(self) -> bool:
        """Return True: the policy validates resources."""
        return True

    def has_remediation(self) -> bool:
        """Return False: the policy never changes a resource."""
        return False


def _resource_from_request(request: Any) -> Resource:
    # Helm stores a release's values in a Secret. Any other object exposes a value to every reader of the object,
    # even if the program marks the value as secret, so the rules must see it.
    is_helm = request.type.startswith(_HELM_TYPE_PREFIX)
    return Resource(
        urn=request.urn,
        type=request.type,
        name=request.name,
        props=_decode(json_format.MessageToDict(request.properties), mask_secrets=is_helm),
        protect=request.options.protect,
        ignore_changes=tuple(request.options.ignoreChanges),
        aliases=tuple(request.options.aliases),
    )


def _decode(value: Any, *, mask_secrets: bool = False) -> Any:
    """Convert encoded properties to dicts and lists that contain UNKNOWN. `mask_secrets` makes each secret unknown."""
    if isinstance(value, list):
        return [_decode(item, mask_secrets=mask_secrets) for item in value]
    if not isinstance(value, dict):
        return UNKNOWN if _is_unknown(value) else value
    if value.get(SPECIAL_SIG_KEY) == SPECIAL_SECRET_SIG:
        return UNKNOWN if mask_secrets else _decode(value["value"])
    return {key: _decode(item, mask_secrets=mask_secrets) for key, item in value.items()}


def output_name(resource: PolicyResource) -> Any:
    """Return the `metadata.name` output of a resource in a stack validation, or None if it is absent or unknown."""
    with suppress(UnknownValueError):
        return at(resource.props, "metadata", "name")
    return None


def stack_from_environment() -> Stack:
    """Return the stack as the language host's variables describe it, for use until the engine calls `ConfigureStack`.

    The variables do not identify the secrets, and the user's environment overrides them, as with `PULUMI_STACK`.
    """
    name = _stack_name(*(os.environ.get(f"PULUMI_{part}", "") for part in ("ORGANIZATION", "PROJECT", "STACK")))
    return Stack(name, get_config_env(), secrets_removed=False)


def _stack_name(organization: str, project: str, stack: str) -> StackName | None:
    # File and object store backends have a single organization with this literal name.
    return StackName(organization or "organization", project, stack) if project and stack else None
