"""Checks for servers and ACL users that need no password, and for application users that can administer a server."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any

from ..model import Context, Params, Resource, Violation
from ..parsing import as_map, as_str, at, each, has_unknown, parse_config, strings
from ..password_scan import is_secret_reference
from ..pods import config_map_names, containers, pod_spec, pod_template, volume_sources
from ..server_config import command_directives, server_config, text_entries
from ..servers import server_container

_DEFAULT = "default"
#: The key of the ConfigMap in which the Valkey components list an instance's application users.
_USERS_FILE = "users.json"
#: Commands that give control of a server, or a copy of all its data. They are in all of `_ADMIN_CATEGORIES`.
_ADMIN_COMMANDS = (
    *("acl|setuser", "acl|deluser", "config|set", "debug", "module|load", "monitor", "shutdown"),
    *("failover", "psync", "replicaof", "slaveof", "sync"),
    *("cluster|failover", "cluster|forget", "cluster|meet", "cluster|replicate", "cluster|reset", "cluster|setslot"),
)
_ADMIN_CATEGORIES = ("@all", "@admin", "@dangerous", "@slow")
_SELECTOR = re.compile(r"(?<!\S)\((.*?)\)(?!\S)")
#: Annotations that make a webhook inject secrets into Pods, for example the Vault agent injector:
#: https://developer.hashicorp.com/vault/docs/deploy/kubernetes/injector/annotations
_INJECTED = re.compile(r"(vault|bao|1password|secrets?|conjur|doppler)\S*/\S*inject", re.IGNORECASE)
#: Secret names and CSI drivers that provide certificates rather than passwords.
_CERTIFICATES = re.compile(r"(^|[-_.])(tls|ssl|ca|crt|certs?|certificates?)([-_.]secret)?$|^csi\.cert-manager\.io$")


def open_users(resource: Resource, _params: Params, _: Context) -> Iterator[Violation]:
    """Report ACL users that need no password, and servers with neither a password nor a ConfigMap."""
    for file, content in text_entries(resource).items():
        is_config = file.endswith((".conf", ".acl")) or "\n" in content or content.startswith(("user ", "requirepass "))
        if is_config and (user := find_open_user(parse_config(content))):
            yield Violation(resource, f"{file} allows {user}")
    server = server_container(resource)
    if server is None:
        return
    if user := find_open_user(command_directives(server)):
        yield Violation(resource, f"the server's command line allows {user}")
    elif not has_password(resource) and not config_map_names(resource):
        yield _open_by_default(resource)


def missing_password(resources: Sequence[Resource], _params: Params, _: Context) -> Iterator[Violation]:
    """Report servers that have no password, and use ConfigMaps that do not secure the default user either."""
    for workload in resources:
        if server_container(workload) is None or not config_map_names(workload) or has_password(workload):
            continue
        if not secures_default_user(server_config(workload, resources).directives):
            yield _open_by_default(workload)


def _open_by_default(workload: Resource) -> Violation:
    return Violation(workload, "the server uses no Secret, so the default user has no password")


def secures_default_user(lines: Sequence[tuple[str, Sequence[str]]]) -> bool:
    """Return whether the directives disable the default user or give it a password.

    A plaintext password counts here. The `no-plain-password` rule reports it.
    """
    by_password = any(name == "requirepass" and words[:1] not in ([], [""]) for name, words in lines)
    return by_password or any(
        "off" in rules or any(rule[0] in "#>" for rule in rules) for rules in _users(lines).get(_DEFAULT, ())
    )


def find_open_user(lines: Sequence[tuple[str, Sequence[str]]]) -> str | None:
    """Return the end of a message about the first user that can access keys without a password, or None.

    Users without access to keys, such as a user for health probes, are allowed.
    """
    settings = dict(lines)
    users = _users(lines)
    for name, definitions in users.items():
        if any(_needs_no_password(rules, on=name == _DEFAULT) for rules in definitions):
            return f"user {name} to connect without a password (nopass)"
    elsewhere = {"aclfile", "include"} & settings.keys() or _DEFAULT in users
    if settings.get("requirepass") == [""] and not elsewhere:
        return f"user {_DEFAULT} to connect without a password (requirepass is empty)"
    return None


def _users(lines: Sequence[tuple[str, Sequence[str]]]) -> dict[str, list[list[str]]]:
    """Return the lowercase ACL rules of each `user` directive, by user name."""
    found: dict[str, list[list[str]]] = {}
    for name, words in lines:
        # On a command line, a single argument can contain the user and all of its rules.
        user, *rules = " ".join(words).split() or [""]
        if name == "user" and user:
            found.setdefault(user, []).append([rule.lower() for rule in rules])
    return found


def _needs_no_password(rules: Sequence[str], *, on: bool) -> bool:
    """Apply ACL rules in order, and return whether the user can access keys without a password.

    `on` is whether the user starts out enabled with access to all keys, as the default user does.
    """
    nopass = False
    has_keys = on
    for rule in rules:
        on = rule == "on" or (on and rule not in ("off", "reset"))
        nopass = rule == "nopass" or (nopass and rule not in ("resetpass", "reset") and rule[0] not in ">#")
        has_keys = has_keys or rule == "allkeys" or "~" in rule
    return on and nopass and has_keys


def has_password(workload: Resource) -> bool:
    """Return whether the server may get a password from a Secret or from its command line."""
    from_command = command_directives(server_container(workload))
    settings = dict(from_command)
    by_command = any(settings.get(name, [""])[:1] != [""] for name in ("requirepass", "aclfile"))
    return _has_secret(workload) or by_command or bool(_users(from_command).get(_DEFAULT))


def _has_secret(resource: Resource) -> bool:
    """Return whether the server may receive a Secret, directly or through a volume that another container writes.

    A Secret that only an exporter or a backup sidecar uses does not count.
    """
    spec = pod_spec(resource)
    server = server_container(resource)
    if has_unknown([at(spec, "volumes"), at(server, "volumeMounts")]) or _is_injected(resource):
        return True
    volumes = each(spec, "volumes")
    secret = strings(list(filter(_is_secret, volumes)), "name")
    server_volumes = strings(server, "volumeMounts", "name") or strings(volumes, "name")
    if _env_has_secret(server) or secret & server_volumes:
        return True
    shared = server_volumes - strings([volume for volume in volumes if at(volume, "configMap") is not None], "name")
    mounts = ((container.spec, strings(container.spec, "volumeMounts", "name")) for container in containers(resource))
    return any(mounted & shared and (_env_has_secret(other) or mounted & secret) for other, mounted in mounts)


def _is_injected(resource: Resource) -> bool:
    """Return whether a webhook may inject secrets into the Pods."""
    annotations = at(pod_template(resource), "metadata", "annotations")
    injected = (as_str(value) != "false" for key, value in as_map(annotations).items() if _INJECTED.search(key))
    return has_unknown(annotations) or any(injected)


def _is_secret(volume: Any) -> bool:
    paths = (("secret", "secretName"), ("secret", "name"), ("csi", "driver"))
    return any(not _CERTIFICATES.search(name) for path in paths for name in strings(volume_sources(volume), *path))


def _env_has_secret(container: Any) -> bool:
    variables = at(container, "env")
    env_from = at(container, "envFrom")
    if has_unknown([variables, env_from]) or any(map(is_secret_reference, strings(variables, "value"))):
        return True
    return any(each(variables, "valueFrom", "secretKeyRef")) or any(each(env_from, "secretRef"))


def privileged_users(resource: Resource, params: Params, _: Context) -> Iterator[Violation]:
    """Report enabled application users that need no password, or that may run administrative commands."""
    for user in _application_users(resource):
        if at(user, "nopass"):
            yield Violation(resource, f"user {at(user, 'name')} needs no password")
        permitted = ("psync",) if at(user, "name") in params["standbyUsers"] else ()
        if commands := _allowed_commands(user, [command for command in _ADMIN_COMMANDS if command not in permitted]):
            named = ", ".join(command.replace("|", " ").upper() for command in commands[:3])
            yield Violation(resource, f"user {at(user, 'name')} may run administrative commands, such as {named}")


def config_readers(resource: Resource, _params: Params, _: Context) -> Iterator[Violation]:
    """Report enabled application users that may run `CONFIG GET`."""
    for user in _application_users(resource):
        if _allowed_commands(user, ("config|get",)):
            yield Violation(resource, f"user {at(user, 'name')} may read the replication password with CONFIG GET")


def _application_users(resource: Resource) -> Sequence[Any]:
    """Return the enabled users in the ConfigMap of an instance."""
    text = as_str(at(resource.props, "data", _USERS_FILE)) if resource.kind == "ConfigMap" else ""
    try:
        return [user for user in each(json.loads(text)) if at(user, "enabled") is not False]
    except ValueError:
        return []


def _allowed_commands(user: Any, commands: Sequence[str]) -> list[str]:
    """Return the administrative `commands` that a user's ACL rules allow, either directly or in a selector.

    Source: https://valkey.io/topics/acl/. Rules apply from left to right, and each selector starts with no commands.
    """
    rules = as_str(at(user, "rules"))
    selectors = [_SELECTOR.sub("", rules), *_SELECTOR.findall(rules)]
    return [command for command in commands if any(_allows(selector, command) for selector in selectors)]


def _allows(rules: str, command: str) -> bool:
    allowed = False
    for word in rules.lower().split():
        rule = {"allcommands": "+@all", "nocommands": "-@all", "reset": "-@all"}.get(word, word)
        # `+debug|sleep` allows one first argument of a command that has no subcommands.
        matches = rule[1:] in (*_ADMIN_CATEGORIES, command, command.partition("|")[0]) or rule.startswith(
            f"+{command}|"
        )
        if rule[0] in "+-" and matches:
            allowed = rule[0] == "+"
    return allowed
