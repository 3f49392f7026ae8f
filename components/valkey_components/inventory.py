"""The instances that a program declares, and their comparison with the argument `instances` of a `Namespace`.

Only a `Namespace` can report the data of a removed instance, because a preview calls no provider for a resource that it
deletes. It needs the list before the instances exist: they depend on it, so it cannot wait for the end of the program.
The comparison can wait, and reports a list that is out of date.
"""

import asyncio
import inspect
from collections.abc import Collection, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any, cast
from weakref import WeakKeyDictionary

import pulumi

from valkeyctl.providers.pulumi_compat import has_program_failed
from valkeyctl.providers.resources.objects import Namespace

_POLL_S = 0.02


@dataclass
class _Inventory:
    """The declarations of one program.

    Attributes:
        instances: The name and the unresolved argument `namespace` of each instance.
        namespaces: The output `namespace` of each `Namespace` that has a list.
    """

    instances: list[tuple[str, object]] = field(default_factory=list[tuple[str, object]])
    namespaces: list[object] = field(default_factory=list[object])


#: There is one inventory per asyncio task, because one process can run several inline programs or unit tests.
_INVENTORIES = WeakKeyDictionary["asyncio.Task[Any]", _Inventory]()


def record_instance(name: str, namespace: object) -> None:
    """Record that the program declares an instance. `namespace` is the argument as the program has passed it."""
    if task := _program_task():
        _INVENTORIES.setdefault(task, _Inventory()).instances.append((name, namespace))


def warn_if_outdated(subject: str, resource: Namespace, listed: Collection[str]) -> None:
    """Log a warning for each difference between `listed` and the instances, once the program has declared them."""
    if (task := _program_task()) is None:
        return
    inventory = _INVENTORIES.setdefault(task, _Inventory())
    inventory.namespaces.append(resource.namespace)
    program = cast("Coroutine[Any, Any, Any]", task.get_coro())

    async def compare() -> None:
        # A blocking call, such as a provider function, runs the event loop in the middle of the program.
        while inspect.getcoroutinestate(program) == inspect.CORO_RUNNING:
            await asyncio.sleep(_POLL_S)
        if has_program_failed(task):  # It has not reached the other instances, and Pulumi will delete nothing.
            return
        for difference in _differences(inventory, resource.namespace, listed):
            pulumi.log.warn(f"{subject}: {difference}", resource)

    # Pulumi waits for every Output before the program exits.
    pulumi.Output.from_input(compare())


def _differences(inventory: _Inventory, namespace: object, listed: Collection[str]) -> Iterator[str]:
    """Yield a message for each listed instance that is not declared, and for each declared one that is not listed."""
    others = [other for other in inventory.namespaces if other is not namespace]
    certainly_here = {name for name, given in inventory.instances if given is namespace}
    possibly_here = {name for name, given in inventory.instances if not any(given is other for other in others)}
    for name in sorted(set(listed) - possibly_here):
        yield (
            f"`instances` lists {name}, which the program has not declared. If you have removed or renamed it, "
            "`pulumi up` deletes it, and its data unless that is on retained volumes. Remove it from `instances`, and "
            "the preview reports what happens to the data"
        )
    for name in sorted(certainly_here - set(listed)):
        yield f"`instances` lacks {name}. Add it, or the previews report this instance as deleted although it stays"


def _program_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # With mocks, a module can declare resources before the event loop runs.
        return None
