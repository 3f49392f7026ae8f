"""The arguments and options of the commands. Their validators raise `typer.BadParameter`."""

import re
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any, Literal

import typer
from typer.core import TyperOption

from valkeyctl.backup.names import LATEST, NAME_PATTERN, SAFETY_SUFFIX

_SECONDS = {"s": 1, "m": 60, "h": 3600}
_MAX_LIFE_DAYS = 3650
_MAX_OVERRIDE_HOURS = 168
_MAX_REASON_LENGTH = 200
NO_REASON = "no reason given"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_STACK = re.compile(r"[\w.-]+(/[\w.-]+){0,2}")


def validate_name(value: str | None) -> str | None:
    """Reject an invalid Kubernetes name early. An empty name would otherwise match everything."""
    if value is not None and not _NAME.fullmatch(value):
        raise typer.BadParameter(f"'{value}' is not a valid name: use 1 to 63 lowercase letters, digits or hyphens.")
    return value


def validate_stack(value: str | None) -> str | None:
    """Accept `[[<organization>/]<project>/]<stack>`."""
    if value is not None and not _STACK.fullmatch(value):
        raise typer.BadParameter(f"'{value}' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod.")
    return value


def validate_series(value: str | None) -> str | None:
    """Accept the ID of a series of backups."""
    if value is not None and not re.fullmatch(r"[0-9a-f]{8}", value):
        raise typer.BadParameter(f"'{value}' is not a series: use one from `valkeyctl backup list`, such as 5d1c90ae.")
    return value


def validate_named_backup(value: str) -> str:
    """Accept a name that a Job has given to a backup, but not `latest`, which can change before the Job runs."""
    if value == LATEST:
        raise typer.BadParameter("name the backup: use one from `valkeyctl backup list`.")
    return validate_backup(value)


def validate_backup(value: str) -> str:
    """Accept `latest`, or a name that a Job has given to a backup."""
    if value != LATEST and not re.fullmatch(NAME_PATTERN, value.removesuffix(SAFETY_SUFFIX)):
        raise typer.BadParameter(f"'{value}' is not a backup name: use {LATEST}, or one from `valkeyctl backup list`.")
    return value


def validate_pattern(value: str) -> str:
    """Reject an empty pattern, which is more likely an unset variable than the key with the empty name."""
    if not value:
        raise typer.BadParameter("the pattern is empty: use one such as 'shop:*', in quotes.")
    return value


def parse_duration(value: str) -> int:
    """Return the seconds in a duration such as `90s`, `5m` or `2h`."""
    if not re.fullmatch(r"[1-9][0-9]{0,8}[smh]", value):
        raise typer.BadParameter(f"'{value}' is not a valid duration: use 90s, 5m or 2h.")
    return int(value[:-1]) * _SECONDS[value[-1]]


def parse_life(value: str) -> int:
    """Return the seconds in the life of a backup, such as `12h` or `90d`."""
    match = re.fullmatch(r"([1-9][0-9]{0,4})([hd])", value)
    seconds = int(match[1]) * {"h": 3600, "d": 86400}[match[2]] if match else 0
    if not 0 < seconds <= _MAX_LIFE_DAYS * 86400:
        raise typer.BadParameter(f"'{value}' is not a valid time: use 1h to {_MAX_LIFE_DAYS}d, such as 12h or 90d.")
    return seconds


def parse_expiry(value: str) -> timedelta:
    """Return the duration of an override. A longer change belongs in the spec."""
    duration = timedelta(seconds=parse_duration(value))
    if duration > timedelta(hours=_MAX_OVERRIDE_HOURS):
        raise typer.BadParameter(f"an override lasts at most {_MAX_OVERRIDE_HOURS}h. For longer, change the spec.")
    return duration


def validate_reason(value: str) -> str:
    """Accept one short line."""
    if not value.strip() or not value.isprintable() or len(value) > _MAX_REASON_LENGTH:
        raise typer.BadParameter(f"the reason must be one line of 1 to {_MAX_REASON_LENGTH} characters.")
    return value


Expiry = Annotated[
    timedelta,
    typer.Option("--for", parser=parse_expiry, metavar="DURATION", description="How long it lasts, such as 12h."),
]
Reason = Annotated[
    str, typer.Option(callback=validate_reason, description="Why, for the status, the previews and the history.")
]
AllowDataLoss = Annotated[bool, typer.Option("--allow-data-loss", description="Accept that keys are evicted.")]
Instance = Annotated[str, typer.Argument(callback=validate_name, description="The name of the instance.")]
OptionalInstance = Annotated[
    str | None,
    typer.Argument(callback=validate_name, description="The name of the instance. Omit it with --destination."),
]
ConfigFile = Annotated[
    Path | None,
    typer.Option(description="Read the instance's bucket from this machine, as this stack config declares it."),
]
Destination = Annotated[
    str | None, typer.Option(description="Read an s3://, azure:// or gs:// URL, or a directory, from this machine.")
]
Namespace = Annotated[
    str | None,
    typer.Option("--namespace", "-n", callback=validate_name, description="The namespace to search. Default: all."),
]
Context = Annotated[str | None, typer.Option(description="The kubeconfig context. Default: the current context.")]
Kubeconfig = Annotated[str | None, typer.Option(description="Path to the kubeconfig file. Default: as for kubectl.")]
Json = Annotated[bool, typer.Option("--json", description="Print JSON instead of text and tables.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", description="Do not ask for confirmation.")]
Transport = Annotated[
    Literal["portForward", "direct"],
    typer.Option(description="How to connect to the servers. Use direct inside the Kubernetes cluster."),
]


def _value_type(option: TyperOption, ctx: Any) -> str | None:
    """Return the type that the help shows beside an option, or None for a flag."""
    return None if option.is_flag else option.display_type(ctx)


# Typer 0.37 shows a flag as if it took a value, as in `--help <bool>`, and has no setting for that.
TyperOption.display_type_rich = _value_type  # pyright: ignore[reportAttributeAccessIssue]
