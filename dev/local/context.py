"""An existing Kubernetes cluster in place of the local one, for `make up CONTEXT=…`. Needs no root.

The stack `local` and the tutorial name the context `valkey-local`. A kubeconfig in front of the user's own defines that
name as an alias of the selected context, so both work unchanged, and no credentials are copied.
"""

import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from . import environment, paths
from .cache import cache_key
from .errors import LocalError
from .stack import CHECKOUT
from .tools import PulumiTools


@dataclass(frozen=True)
class Context:
    """A context of the user's kubeconfig."""

    name: str
    entry: dict[str, Any]
    """The names of its cluster, user and namespace."""
    kubeconfigs: tuple[Path, ...]

    @property
    def state(self) -> Path:
        """The directory with the alias and the Pulumi state. No two contexts share one."""
        readable = re.sub(r"[^A-Za-z0-9]+", "-", self.name)[-60:]
        return paths.contexts_dir() / f"{readable}-{cache_key([self.name.encode()])}"

    def exports(self, tools: PulumiTools) -> dict[str, str]:
        """Return the variables to export. Also writes the alias, and prepares Pulumi's directories. Idempotent."""
        variables = environment.pulumi_exports(tools, self.state)
        alias = self.state / "kubeconfig"
        contexts = [{"name": paths.KUBE_CONTEXT, "context": self.entry}]
        document = {"apiVersion": "v1", "kind": "Config", "current-context": paths.KUBE_CONTEXT, "contexts": contexts}
        # Replace the file atomically: a command that found it empty would use the user's current context.
        staged = alias.with_suffix(f".{os.getpid()}")
        staged.write_text(yaml.safe_dump(document))
        staged.replace(alias)
        return {"KUBECONFIG": os.pathsep.join(map(str, (alias, *self.kubeconfigs))), **variables}


def find(name: str) -> Context:
    """Return a context of $KUBECONFIG or ~/.kube/config. Raises LocalError if there is none of that name."""
    listed = [Path(part).absolute() for part in os.environ.get("KUBECONFIG", "").split(os.pathsep) if part]
    without_aliases = tuple(path for path in listed if not path.is_relative_to(paths.contexts_dir()))
    kubeconfigs = without_aliases or (Path.home() / ".kube" / "config",)
    entries: dict[str, dict[str, Any]] = {}
    for path in kubeconfigs:
        for item in _read(path).get("contexts") or []:
            entries.setdefault(str(item.get("name")), item.get("context") or {})  # As in kubectl, the first one wins.
    if name not in entries:
        raise LocalError(
            f"there is no context '{name}'",
            cause=f"the contexts in {', '.join(map(str, kubeconfigs))} are: {', '.join(sorted(entries)) or 'none'}",
            fix="set CONTEXT to one of them, or KUBECONFIG to the file that defines it",
        )
    return Context(name, entries[name], kubeconfigs)


def require_alias(stack: str) -> None:
    """Raise LocalError if the stack's config would bypass the alias, and reach another cluster than the selected."""
    path = CHECKOUT / "stacks" / f"Pulumi.{stack}.yaml"
    connection = (_read(path).get("config") or {}).get("valkey:kubernetes") or {}
    if connection.get("context") != paths.KUBE_CONTEXT or connection.get("kubeconfig"):
        raise LocalError(
            f"CONTEXT does not apply to stack {stack}",
            cause=f"{path} selects a cluster of its own",
            fix=f"under valkey:kubernetes, set `context: {paths.KUBE_CONTEXT}` and no `kubeconfig`",
        )


def _read(path: Path) -> dict[str, Any]:
    """Return the map in a YAML file, which is empty if there is no file or no map. Raises LocalError."""
    try:
        document = yaml.safe_load(path.read_bytes())
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise LocalError(f"cannot read {path}", cause=str(error)) from error
    except yaml.YAMLError:
        # Omit the parser's message: it quotes the text, which may contain a private key.
        raise LocalError(f"{path} is not valid YAML") from None
    return document if isinstance(document, dict) else {}
