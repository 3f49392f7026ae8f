"""The record of what a server needs to load an instance's data, which outlives the servers on retained PVCs."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane.directives.eviction import DEFAULT_POLICY, MAXMEMORY_POLICY
from valkeyctl.dataplane.memory_budget import MAXMEMORY

_DEFAULT_DATABASES = {"databases": 16, "cluster-databases": 1}


def databases_directive(*, cluster: bool) -> str:
    """Return the directive that sets the number of databases."""
    return "cluster-databases" if cluster else "databases"


@dataclass(frozen=True)
class LoadRequirements:
    """The number of databases, the paths of the modules, and the memory that the data may use.

    Attributes:
        maxmemory: The `maxmemory` of the last servers in bytes, or 0 if they had none.
        policy: Their `maxmemory-policy`, or "" in a record from before release 0.10, which lacks both values.
    """

    databases: int = 1
    modules: tuple[str, ...] = ()
    maxmemory: int = 0
    policy: str = ""

    @classmethod
    def of(cls, settings: Mapping[str, str], modules: Iterable[str], *, cluster: bool) -> LoadRequirements:
        """Return what the data of servers with these settings and modules may use."""
        name = databases_directive(cluster=cluster)
        return cls(
            databases=int(settings.get(name, _DEFAULT_DATABASES[name])),
            modules=tuple(sorted(set(modules))),
            maxmemory=int(settings.get(MAXMEMORY) or 0),
            policy=settings.get(MAXMEMORY_POLICY) or DEFAULT_POLICY,
        )

    def union(self, other: LoadRequirements) -> LoadRequirements:
        """Return the requirements of data that servers of both kinds have written. The memory stays this one's."""
        modules = tuple(sorted({*self.modules, *other.modules}))
        return replace(self, databases=max(self.databases, other.databases), modules=modules)
