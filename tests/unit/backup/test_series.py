"""Which backups an instance treats as its own, after a rename, a recovery or a clone."""

from dataclasses import replace

import pytest

from valkeyctl.backup.manifest import Creator, Manifest, ShardFile

PROD = Creator("valkey", "sessions", "acme/valkey/prod/sessions", "east")
OTHER_STACK = "acme/valkey/other/sessions"


def history(*creators: Creator) -> list[Manifest]:
    """Return one backup by each creator, named 0, 1 and so on."""
    backups: list[Manifest] = []
    for creator in creators:
        time = f"2026-11-30T03:00:0{len(backups)}Z"
        backup = Manifest(
            name=str(len(backups)),
            instance=creator.instance,
            namespace=creator.namespace,
            owner=creator.owner,
            kubernetes_cluster=creator.kubernetes_cluster,
            series=creator.series_in(backups),
            architecture="replica",
            version="9.1.2",
            started_at=time,
            finished_at=time,
            shards=(ShardFile(shard=0, file="shard-0.rdb", size_bytes=1, sha256="", keys=1),),
        )
        backups.append(backup)
    return backups


SUCCESSORS = {
    "renamed": replace(PROD, owner=OTHER_STACK, last_backup="0"),
    "cluster ID became readable": replace(PROD, kubernetes_cluster="other", last_backup="0"),
    "lost namespace, new stack": replace(PROD, owner=OTHER_STACK),
}
REHEARSAL = replace(PROD, kubernetes_cluster="west")
NEIGHBORS = {
    "clone in another namespace": replace(PROD, namespace="staging", owner=OTHER_STACK),
    "clone with another name": replace(PROD, instance="copy"),
    "clone in another cluster": replace(REHEARSAL, owner=OTHER_STACK),
    "same stack name in another cluster": REHEARSAL,
    "same stack name in an unknown cluster": replace(PROD, kubernetes_cluster=""),
}


@pytest.mark.parametrize("case", SUCCESSORS)
def test_successor_continues_the_series(case: str) -> None:
    first, second = history(PROD, SUCCESSORS[case])
    assert first.series == second.series


@pytest.mark.parametrize("case", NEIGHBORS)
def test_instances_that_may_both_run_keep_separate_series(case: str) -> None:
    backups = history(PROD, NEIGHBORS[case], replace(PROD, last_backup="0"), replace(NEIGHBORS[case], last_backup="1"))
    assert replace(PROD, last_backup="2").own_backups(backups) == backups[::2]
    assert NEIGHBORS[case].own_backups(backups) == backups[1::2]


def test_lost_instance_does_not_choose_between_its_series_and_a_newer_one_of_its_stack() -> None:
    """The newer one may come from a rehearsal, or from a recovery that is now moving back."""
    backups = history(PROD, REHEARSAL, PROD)
    assert PROD.own_backups(backups[:2]) == backups[:2]
    assert PROD.own_backups(backups) == backups[::2]


def test_namesake_in_another_namespace_of_the_stack_has_its_own_backups() -> None:
    tenant = replace(PROD, namespace="tenant")
    backups = history(PROD, tenant)
    assert PROD.own_backups(backups) == backups[:1]
    assert tenant.own_backups(backups[:1]) == []


def test_backup_without_a_series_is_continued() -> None:
    old = replace(history(PROD)[0], series="", kubernetes_cluster="")
    assert replace(PROD, last_backup=old.name).series_in([old]) == old.series
