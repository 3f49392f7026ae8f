"""The record of what a server needs to load an instance's data, which outlives the servers on retained PVCs."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

_DEFAULT_DATABASES = {"databases": 16, "cluster-databases": 1}


def databases_directive(*, cluster: bool) -> str:
    """Return the directive that sets the number of databases."""
    return "cluster-databases" if cluster else "databases"


@dataclass(frozen=True)
class LoadRequirements:
    """The number of databases, and the paths of the modules, that the data may use."""

    databases: int = 1
    modules: tuple[str, ...] = ()

    @classmethod
    def of(cls, settings: Mapping[str, str], modules: Iterable[str], *, cluster: bool) -> LoadRequirements:
        """Return what the data of servers with these settings and modules may use."""
        name = databases_directive(cluster=cluster)
        return cls(int(settings.get(name, _DEFAULT_DATABASES[name])), tuple(sorted(set(modules))))

    def union(self, other: LoadRequirements) -> LoadRequirements:
        """Return the requirements of data that servers of both kinds have written."""
        return LoadRequirements(max(self.databases, other.databases), tuple(sorted({*self.modules, *other.modules})))
