"""The names of a component's children in Pulumi's state, and their aliases after a rename (ADR 5)."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from weakref import WeakKeyDictionary

import pulumi
from pulumi import Alias, ResourceOptions, ResourceTransformationArgs, ResourceTransformationResult

from valkeyctl.kube.labels import backup_name
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of

from ..names import CLAIM_PREFIX

#: The components' parents, by type, name and type of the parent. Each inline program and unit test is another task.
_DECLARED = WeakKeyDictionary[object, dict[tuple[str, str, str], list[pulumi.Resource | None]]]()


def refuse_duplicate_urn(type_: str, name: str, opts: ResourceOptions | None) -> ResourceOptions | None:
    """Record a component, and raise pulumi.RunError if another has its URN. Pulumi's refusal ends in a traceback.

    Returns the options to register it with. A URN has the types of all ancestors, which only the parent's URN reveals,
    so under two parents of one type, it is the registration that raises the error.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:  # With mocks, a module can declare resources before the event loop runs.
        return opts
    if task is None:
        return opts
    parent = opts.parent if opts else None
    key = (type_, name, parent.pulumi_resource_type if parent else "")
    parents = _DECLARED.setdefault(task, {}).setdefault(key, [])
    if parent in parents:
        raise _duplicate_error(name)
    parents.append(parent)
    if len(parents) == 1:
        return opts
    # Unlike `apply`, this adds no dependency on the parents.
    checked = output_of(_refuse_same_ancestry(name, list(filter(None, parents))))
    return ResourceOptions.merge(opts, ResourceOptions(depends_on=checked))


async def _refuse_same_ancestry(name: str, parents: list[pulumi.Resource]) -> OutputState:
    urns = [await state_of(parent.urn) for parent in parents]
    *earlier, own = (urn.value.split("::")[2] for urn in urns)
    if own in earlier:
        raise _duplicate_error(name)
    return OutputState([])


def _duplicate_error(name: str) -> pulumi.RunError:
    return pulumi.RunError(
        f"two components have the resource name {name}\n"
        "  cause: Pulumi identifies a resource by its type and name, whatever its namespace or its parent's name\n"
        f'  fix:   Give each its own resource name, and add `name="{name}"` to the arguments to name the objects.'
    )


@dataclass(frozen=True)
class ResourceNames:
    """The mapping from object names to resource names, which have the component's name in place of the instance's.

    Attributes:
        component: The component's resource name.
        instance: The argument `name`, which defaults to `component`.
        former: The other names in the component's `aliases`.
    """

    component: str
    instance: str
    former: tuple[str, ...]

    @classmethod
    def create(cls, component: str, instance: str, opts: ResourceOptions | None) -> ResourceNames:
        """Return the names for a component with the options `opts`. An alias that is an Output has no readable name."""
        former: set[str] = set()
        for alias in (opts and opts.aliases) or ():
            if isinstance(alias, str):
                former.add(alias.split("::", 3)[-1])
            elif isinstance(alias, Alias) and isinstance(alias.name, str):
                former.add(alias.name)
        return cls(component, instance, tuple(sorted(former - {component})))

    def of(self, object_name: str) -> str:
        """Return the resource name of an object whose name starts with that of the instance."""
        return self.component + object_name.removeprefix(self.instance)

    def of_claim(self, claim: str) -> str:
        """Return the resource name of a Pod's PVC."""
        return CLAIM_PREFIX + self.of(claim.removeprefix(CLAIM_PREFIX))

    @property
    def preflight_input(self) -> tuple[str, ...] | None:
        """`InstanceInputs.component_names`, or None for its default."""
        names = (self.component, *self.former)
        return None if names == (self.instance,) else names

    def with_aliases(self, component: pulumi.Resource, opts: ResourceOptions | None) -> ResourceOptions | None:
        """Return the component's options, extended so that each descendant has an alias for each former name.

        Pulumi derives those only for names that start with the parent's, which excludes the PVCs, and only in the
        update that renames the parent, which may be interrupted.
        """
        if not self.former:
            return opts
        return ResourceOptions.merge(opts, ResourceOptions(transformations=[partial(self._add_aliases, component)]))

    def _add_aliases(
        self, component: pulumi.Resource, args: ResourceTransformationArgs
    ) -> ResourceTransformationResult | None:
        is_pod_claim = args.type_.endswith(":PersistentVolumeClaim") and args.name != backup_name(self.component)
        prefix = CLAIM_PREFIX if is_pod_claim else ""
        if args.resource is component or not args.name.startswith(prefix + self.component):
            return None
        suffix = args.name.removeprefix(prefix + self.component)
        # The engine replaces an explicit parent with that parent's previous URN.
        aliases = [Alias(name=prefix + former + suffix, parent=args.opts.parent) for former in self.former]
        opts = ResourceOptions.merge(args.opts, ResourceOptions(aliases=aliases))
        return ResourceTransformationResult(args.props, opts)
