"""The first dynamic resource of an instance: runs the preflight checks and prepares Valkey for changes to the Pods."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.preflight.immutable import owners, refuse_move
from valkeyctl.operations.preview import foretell
from valkeyctl.operations.props import CONNECTION_KEYS, changed, is_unknown, place_of
from valkeyctl.providers.base import Connection, Props, Provider, options, urns
from valkeyctl.providers.pulumi_compat import engine, requested_urn
from valkeyctl.providers.replace_guard import refuse_replaced_provider

# Preflight: the first resource of an instance. It refuses, before any write, objects that belong to somebody else.
#
# Then it makes what the Pods' agents write into and may not make: the status ConfigMap, the one that will tell them
# what is declared, and the Lease.

#: What a change of is an update: the objects are looked at once more, or something is done before they are written.
_COMPARED = (
    "owner",
    "former_owners",
    "objects",
    "storage",
    "sentinel_storage",
    "settings",
    "start",
    "version",
    "replicas",
    "paused",
    "architecture",
    "sentinels",
    "tls",
    *CONNECTION_KEYS,
)


class PreflightProvider(Provider):
    """Pickled by reference into Pulumi's state: the path of this class may never change."""

    one_per_instance = True

    def check_it(self, olds: Props, news: Props) -> Props:
        """Refuses, already at preview, what can't be done: moves, changes of storage, older servers, foreign objects,
        and what the instance as it stands doesn't allow: refused by a later resource, half of it would be written.

        As far as names and cluster are known.
        """
        from valkeyctl.providers import preflight_checks as checks  # noqa: PLC0415
        from valkeyctl.providers.preflight_checks import has_servers, refuse_to_drop_orphans  # noqa: PLC0415

        refuse_move(olds, news)
        refuse_replaced_provider(olds, news)
        checks.refuse_other_storage(olds, news)
        inputs = {**news, "former_owners": owners(olds, news)[1:]}
        inputs.pop("provider_id", None)
        if not is_unknown({key: value for key, value in inputs.items() if key != "former_owners"}):
            found = checks.refuse_foreign_objects(inputs)
            if olds and not found:
                checks.refuse_to_leave_behind(olds, inputs)
            running = checks.running_pods(inputs)
            checks.refuse_other_tls(inputs, running)  # before what a person may consent to: that gets nobody past it
            if has_servers(inputs):
                checks.refuse_other_architecture(inputs)  # first: to put the storage back, too, would help nobody
            refuse_to_drop_orphans(olds, inputs)  # before those that take Pods without a StatefulSet for gone
            if not olds:
                checks.refuse_other_volumes(inputs, found)
                checks.warn_of_taking_over(inputs, found)
            if has_servers(inputs):
                checks.refuse_unsafe_changes(olds, inputs, running)
                checks.refuse_older_servers(olds, inputs)
            checks.look_at_certificate(inputs, planning=True)
            checks.warn_of_missing_classes(olds, inputs)
        return inputs

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """The same namespace and instance are updated in place; others are another instance."""
        from valkeyctl.providers import preflight_steps as steps  # noqa: PLC0415 - as above
        from valkeyctl.providers.preflight_checks import has_servers  # noqa: PLC0415 - as above

        replaces = changed(olds, news, ("namespace", "instance"))
        differs = bool(changed(olds, news, _COMPARED))
        if not replaces and not is_unknown(news) and has_servers(news):
            for line in foretell(olds, news):
                engine().to_do(line)
            differs |= steps.say_who_goes(news)
            differs |= steps.say_who_rests(news)
        return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Looks once more: somebody may have been faster than this `up`. What still goes is waited for.

        Settings are tried before any file has them. What is there already Pulumi has no state of, unless this is made
        in place of itself (`pulumi up --replace`).
        """
        from valkeyctl.providers import preflight_checks as checks  # noqa: PLC0415 - as above
        from valkeyctl.providers import preflight_steps as steps  # noqa: PLC0415 - as above
        from valkeyctl.providers.preflight_checks import has_servers  # noqa: PLC0415 - as above

        found = checks.refuse_foreign_objects(props)
        checks.look_at_certificate(props)
        steps.await_leaving(props, found)
        if not urns.is_in_state(requested_urn()):
            steps.release(props, found)
        if has_servers(props):
            checks.refuse_other_architecture(props)
            steps.try_settings({}, props)
            steps.make_words(props)
            steps.pause_or_wake(props)
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", dict(props))

    def update_it(self, olds: Props, news: Props) -> Props:
        """As create. Last, where members are to go, the primaries' roles move off them, and where all of them are to
        stop for a pause, everything is brought to rest: the StatefulSets, which follow, don't ask.
        """
        from valkeyctl.providers import preflight_checks as checks  # noqa: PLC0415 - as above
        from valkeyctl.providers import preflight_steps as steps  # noqa: PLC0415 - as above
        from valkeyctl.providers.preflight_checks import has_servers  # noqa: PLC0415 - as above

        found = checks.refuse_foreign_objects(news)
        checks.look_at_certificate(news)
        steps.await_leaving(news, found)
        if not has_servers(news):
            return dict(news)
        steps.see_that_slots_fit(news)
        steps.try_settings(olds, news)
        steps.make_words(news)
        steps.move_roles_away(news)
        steps.pause_or_wake(news)
        return dict(news)

    def delete_it(self, props: Props) -> None:
        """The last of an instance to go: with it go its status, what was declared to its agents, and the Lease.

        And what a killed pulumi made without coming to write it down: Pulumi doesn't know of it, and would leave it.
        So it would Pods whose StatefulSet was deleted around them.
        Claims are not touched, what they hold may be meant to stay; but they note what an instance that comes back to
        them has to know.
        """
        from valkeyctl.kube.ownership import remove_owned  # noqa: PLC0415
        from valkeyctl.kube.status import remove_traces  # noqa: PLC0415
        from valkeyctl.operations.session import api_of  # noqa: PLC0415
        from valkeyctl.operations.teardown import remember  # noqa: PLC0415
        from valkeyctl.providers.preflight_checks import (  # noqa: PLC0415
            claims_of,
            delete_orphans,
            has_servers,
            objects_of,
            workloads_of,
        )

        place = place_of(props)
        api, ours = api_of(place), owners({}, props)
        forgotten = {one for one in objects_of(props) if one.kind != "PersistentVolumeClaim"}
        if has_servers(props):
            forgotten |= workloads_of(api, place)
        for one in remove_owned(api, place.namespace, forgotten, ours):
            engine().info(f"{one.kind} {one.name} was left by an interrupted run, and is deleted")
        delete_orphans(props)
        if has_servers(props):
            remember(api, place.namespace, place.instance, place.owner, claims_of(props))
            remove_traces(api, place.namespace, place.instance, ours)


class Preflight(dynamic.Resource, module="valkey", name="Preflight"):
    """Looks at every object that the instance is going to write, and refuses those that others own.

    Everything else of an instance depends on it. `check` looks at preview, `create` and `update` once more just before
    the first write. Writes only what goes beside Pulumi's Kubernetes provider (two ConfigMaps and the Lease that
    lifecycle and agents speak through), and removes that on deletion, as the last of the instance.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        owner: pulumi.Input[str],
        namespace: pulumi.Input[str],
        instance: pulumi.Input[str],
        objects: Sequence[Mapping[str, pulumi.Input[str]]],
        storage: Mapping[str, Any] | None = None,
        persistent: bool = False,
        settings: Mapping[str, str] | None = None,
        start: Mapping[str, Any] | None = None,
        trial_placement: Mapping[str, Any] | None = None,
        version: str | None = None,
        replicas: pulumi.Input[int] | None = None,
        shards: pulumi.Input[int] | None = None,
        slots: Mapping[str, str] | None = None,
        workload_revision: str | None = None,
        allow_data_loss: bool = False,
        port: int = 6379,
        credentials: Mapping[str, pulumi.Input[str] | None] | None = None,
        tls: Mapping[str, Any] | None = None,
        paused: bool = False,
        architecture: str | None = None,
        sentinels: Mapping[str, Any] | None = None,
        sentinel_storage: Mapping[str, Any] | bool | None = None,
        provider_id: pulumi.Input[str] | None = None,
        cluster_identifier: pulumi.Input[str] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """`objects`: each `{"kind": …, "apiVersion": …, "name": …}`, all of `namespace`, names known at preview.

        `storage`: what each Pod's volume is, `{"size": "1Gi", "bytes": …, "storageClassName": …}`; None: no volumes.
        `persistent`: whether servers leave their data there when they stop. `settings`: what running servers are going
        to be told; a change is tried on one of them before it is written, where one of the release line of `version`
        answers. `start`: `{"image": …, "settings": {…}}`, the image and the settings that take a start: where they
        change, and where no running server can judge the others, one is started for a moment to try them all; None
        where the stack config names no setting. `trial_placement`: where that server's Pod runs, as for
        `Trial`. `replicas`: how many each primary is to have. `shards`, `slots`, `workload_revision`,
        `allow_data_loss`, `credentials` and `paused` as for `SlotAssignment`. `tls`: the certificates of servers that
        speak
        it, and whom they have to speak for, as for `look_at_certificates`. `architecture`: "replica" or "failover";
        None for a cluster; "sentinel" for a set of Sentinels by itself, of which nothing but its objects counts.
        `sentinels`: as `sentinel` of `PrimaryAssignment`, where the instance has Sentinels: before some of them go,
        they are
        released. `sentinel_storage`: as `storage`, of its own Sentinels; False where they have none. `provider_id`: of
        the program's own Kubernetes provider, where `connection` is what that says. `cluster_identifier`: of the
        provider that makes the objects.
        """
        props: dict[str, Any] = {
            **connection.props(),
            "owner": owner,
            "namespace": namespace,
            "instance": instance,
            "objects": [dict(entry) for entry in objects],
            "storage": dict(storage) if storage is not None else None,
            "persistent": persistent,
            "settings": dict(settings) if settings is not None else None,
            "start": dict(start) if start is not None else None,
            # Not compared: by itself it is no reason to try settings once more.
            "trial_placement": dict(trial_placement) if trial_placement is not None else None,
            "version": version,
            "replicas": replicas,
            "shards": shards,
            "slots": dict(slots) if slots is not None else None,
            "workload_revision": workload_revision,
            "allow_data_loss": allow_data_loss,
            "port": port,
            "credentials": dict(credentials) if credentials is not None else None,
            "tls": dict(tls) if tls is not None else None,
            "paused": paused,
            "architecture": architecture,
            "sentinels": dict(sentinels) if sentinels is not None else None,
            "provider_id": provider_id,
            "cluster_identifier": cluster_identifier,
            "sentinel_storage": dict(sentinel_storage) if isinstance(sentinel_storage, Mapping) else sentinel_storage,
        }
        super().__init__(PreflightProvider(), name, props, options(opts))
