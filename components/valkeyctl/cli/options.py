"""The arguments and options of the commands. Their validators raise `click.BadParameter`."""

import re
from datetime import timedelta
from functools import partial
from pathlib import Path

import click

from valkeyctl.backup.names import LATEST, NAME_PATTERN, SAFETY_SUFFIX

_SECONDS = {"s": 1, "m": 60, "h": 3600}
_MAX_LIFE_DAYS = 3650
_MAX_OVERRIDE_HOURS = 168
_MAX_REASON_LENGTH = 200
_NO_REASON = "no reason given"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_STACK = re.compile(r"[\w.-]+(/[\w.-]+){0,2}")


def validate_name(value: str) -> str:
    """Reject an invalid Kubernetes name early. An empty name would otherwise match everything."""
    if not _NAME.fullmatch(value):
        raise click.BadParameter(f"'{value}' is not a valid name: use 1 to 63 lowercase letters, digits or hyphens.")
    return value


def validate_stack(value: str) -> str:
    """Accept `[[<organization>/]<project>/]<stack>`."""
    if not _STACK.fullmatch(value):
        raise click.BadParameter(f"'{value}' is not a valid stack name: use prod, valkey/prod or acme/valkey/prod.")
    return value


def validate_series(value: str) -> str:
    """Accept the ID of a series of backups."""
    if not re.fullmatch(r"[0-9a-f]{8}", value):
        raise click.BadParameter(f"'{value}' is not a series: use one from `valkeyctl backup list`, such as 5d1c90ae.")
    return value


def validate_named_backup(value: str) -> str:
    """Accept a name that a Job has given to a backup, but not `latest`, which can change before the Job runs."""
    if value == LATEST:
        raise click.BadParameter("name the backup: use one from `valkeyctl backup list`.")
    return validate_backup(value)


def validate_backup(value: str) -> str:
    """Accept `latest`, or a name that a Job has given to a backup."""
    if value != LATEST and not re.fullmatch(NAME_PATTERN, value.removesuffix(SAFETY_SUFFIX)):
        raise click.BadParameter(f"'{value}' is not a backup name: use {LATEST}, or one from `valkeyctl backup list`.")
    return value


def validate_pattern(value: str) -> str:
    """Reject an empty pattern, which is more likely an unset variable than the key with the empty name."""
    if not value:
        raise click.BadParameter("the pattern is empty: use one such as 'shop:*', in quotes.")
    return value


def parse_duration(value: str) -> int:
    """Return the seconds in a duration such as `90s`, `5m` or `2h`."""
    if not re.fullmatch(r"[1-9][0-9]{0,8}[smh]", value):
        raise click.BadParameter(f"'{value}' is not a valid duration: use 90s, 5m or 2h.")
    return int(value[:-1]) * _SECONDS[value[-1]]


def parse_life(value: str) -> int:
    """Return the seconds in the life of a backup, such as `12h` or `90d`."""
    match = re.fullmatch(r"([1-9][0-9]{0,4})([hd])", value)
    seconds = int(match[1]) * {"h": 3600, "d": 86400}[match[2]] if match else 0
    if not 0 < seconds <= _MAX_LIFE_DAYS * 86400:
        raise click.BadParameter(f"'{value}' is not a valid time: use 1h to {_MAX_LIFE_DAYS}d, such as 12h or 90d.")
    return seconds


def parse_expiry(value: str) -> timedelta:
    """Return the duration of an override. A longer change belongs in the spec."""
    duration = timedelta(seconds=parse_duration(value))
    if duration > timedelta(hours=_MAX_OVERRIDE_HOURS):
        raise click.BadParameter(f"an override lasts at most {_MAX_OVERRIDE_HOURS}h. For longer, change the spec.")
    return duration


def validate_reason(value: str) -> str:
    """Accept one short line."""
    if not value.strip() or not value.isprintable() or len(value) > _MAX_REASON_LENGTH:
        raise click.BadParameter(f"the reason must be one line of 1 to {_MAX_REASON_LENGTH} characters.")
    return value


PATH = click.Path(path_type=Path)

instance = click.argument("instance", type=validate_name, help="The name of the instance.")
optional_instance = click.argument(
    "instance", type=validate_name, required=False, help="The name of the instance. Omit it with --destination."
)
expiry = partial(
    click.option, "--for", "duration", type=parse_expiry, metavar="DURATION", help="How long it lasts, such as 12h."
)
reason = click.option(
    "--reason",
    type=validate_reason,
    metavar="TEXT",
    default=_NO_REASON,
    help="Why, for the status, the previews and the history.",
)
allow_data_loss = click.option("--allow-data-loss", is_flag=True, help="Accept that keys are evicted.")
config_file = click.option(
    "--config-file", type=PATH, help="Read the instance's bucket from this machine, as this stack config declares it."
)
destination = click.option(
    "--destination", help="Read an s3://, azure:// or gs:// URL, or a directory, from this machine."
)
namespace = click.option(
    "--namespace", "-n", type=validate_name, metavar="NAME", help="The namespace to search. Default: all."
)
context = click.option("--context", help="The kubeconfig context. Default: the current context.")
kubeconfig = click.option("--kubeconfig", help="Path to the kubeconfig file. Default: as for kubectl.")
json_output = click.option("--json", "json_output", is_flag=True, help="Print JSON instead of text and tables.")
yes = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
transport = click.option(
    "--transport",
    type=click.Choice(["portForward", "direct"]),
    default="portForward",
    show_default=True,
    help="How to connect to the servers. Use direct inside the Kubernetes cluster.",
)
