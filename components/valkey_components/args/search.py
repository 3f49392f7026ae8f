"""The module valkey-search in a cluster, whose coordinator sends each query to all shards.

The coordinator has a gRPC port without TLS and without a password, which returns the contents of keys. It connects to
the addresses of `CLUSTER SLOTS`. Source: `src/coordinator` and `src/query/fanout.cc` of valkey-search 1.2.1.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from .modules import Module
from .networking import Networking
from .validation import ABSENT, Problem

#: The module's documented setting. From 1.1 on, the module accepts it only in the form of `COORDINATOR_ARGUMENT`.
COORDINATOR_SETTING = "search.use-coordinator"
COORDINATOR_ARGUMENT = "--use-coordinator"
#: The module adds 20294 to the client port.
COORDINATOR_PORT = 26673
_LIBRARY = re.compile(r"(lib|(lib)?valkey[-_]?)search\b.*")
_CHOICE_REQUIRED = (
    "is required for valkey-search in a cluster. With `search.use-coordinator: yes`, a query covers all shards; drop "
    "existing indexes before that change, and create them again after it. With `search.use-coordinator: no`, which is "
    "the module's default, FT.SEARCH returns only the matches of the shard that receives it"
)


def is_search(module: Module) -> bool:
    """Return whether the module is valkey-search, judging by its file name."""
    return _LIBRARY.fullmatch(PurePosixPath(module.path).name) is not None


def uses_coordinator(modules: Sequence[Module] | None, config: Mapping[str, object]) -> bool:
    """Return whether valkey-search is loaded, and its argument or its setting enables the coordinator."""
    is_set = str(config.get(COORDINATOR_SETTING)).lower() == "yes"
    return any(is_set or COORDINATOR_ARGUMENT in (one.args or ()) for one in filter(is_search, modules or ()))


def module_arguments(module: Module, config: Mapping[str, object]) -> list[str]:
    """Return the arguments with which a module is loaded: its own, and the one for `COORDINATOR_SETTING`."""
    arguments = list(module.args or ())
    if uses_coordinator([module], config) and COORDINATOR_ARGUMENT not in arguments:
        arguments.append(COORDINATOR_ARGUMENT)
    return arguments


def search_problems(
    modules: Sequence[Module] | None, config: Mapping[str, object], networking: Networking, *, cluster: bool
) -> Iterator[Problem]:
    """Yield a problem if queries would miss shards without the spec saying so, or if the coordinator is not safe."""
    path = ("config", COORDINATOR_SETTING)
    value = config.get(COORDINATOR_SETTING, ABSENT)
    choice = None if value is ABSENT else str(value).lower()
    if not any(map(is_search, modules or ())):
        if modules and choice is not None:
            yield Problem(path, value, "requires the module libsearch.so; if its file has another name, use its `args`")
    elif choice not in (None, "yes", "no"):
        yield Problem(path, value, "must be yes or no")
    elif not uses_coordinator(modules, config):
        if cluster and choice is None:
            yield Problem(path, value, _CHOICE_REQUIRED)
    elif choice == "no":
        yield Problem(path, value, f"contradicts the module's argument {COORDINATOR_ARGUMENT}; remove one")
    elif obstacle := _obstacle(networking):
        remedy = f"Use architecture: replica or failover, or query each shard with `{COORDINATOR_SETTING}: no`"
        if choice is None:
            yield Problem(("modules",), COORDINATOR_ARGUMENT, f"{obstacle}. {remedy} instead of this argument")
        else:
            yield Problem(path, value, f"{obstacle}. {remedy}")


def _obstacle(networking: Networking) -> str:
    if networking.tls is not None:
        return "cannot be used with networking.tls, because the coordinator sends keys and values in plain text"
    if not networking.policy.enabled:
        return "requires networking.policy.enabled, because the coordinator's port returns data without a password"
    if networking.access.is_external:
        return "cannot be used with networking.access.type, because the coordinator would connect to external addresses"
    return ""
