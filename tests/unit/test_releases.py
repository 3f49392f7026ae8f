"""The code reads all that the releases from `UPGRADES_FROM` on wrote, and the backups of every release.

Never edit a sample in tests/releases to make these tests pass.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.releases import FOLDER, commits
from tests.releases.formats import FORMATS, frozen_names
from tests.releases.upgrade_steps import upgraded
from valkey_components.config.versions import version_problem
from valkeyctl.kube.records.compatibility import UPGRADES_FROM, is_newer

RECORDED = {file.stem: json.loads(file.read_text()) for file in sorted(FOLDER.glob("*.json"))}
#: The values of these keys differ between writers. The reader has verified the recorded signature.
WRITER_KEYS = ("release", "valkeyctl-signature")
#: By topic, the names that are gone on purpose. Every release reads a state without this input as having no consent.
REMOVED = {"assignment inputs": {"allow_data_loss"}}
#: Releases up to 0.9 inferred the last failover from these keys of the status, only to display it. They do without.
RETIRED = (".history.primaries.", ".history.last_change.")


def leaves(value: Any, path: str = "") -> Iterator[str]:
    """Yield each scalar with its path, also from JSON that is stored in a string."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        value = json.loads(value)
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(None if key in WRITER_KEYS else item, f"{path}.{key}")
    else:
        yield f"{path}={value!r}"


@pytest.mark.parametrize(("version", "name"), [(one, name) for one in RECORDED for name in RECORDED[one]["samples"]])
def test_sample_is_read_and_written_back_without_loss(version: str, name: str) -> None:
    """Writing it back shows that no key was ignored, and that the old release still finds every key that it knows."""
    sample, current = RECORDED[version]["samples"][name], FORMATS[name]
    kept = {leaf for leaf in leaves(sample) if not leaf.startswith(RETIRED)}
    assert kept - set(leaves(current.write(current.read(sample)))) == set()


@pytest.mark.parametrize("version", [one for one in RECORDED if not is_newer(UPGRADES_FROM, one)])
def test_upgraded_stack_configs_are_valid_and_no_name_is_gone(version: str) -> None:
    current = frozen_names({name: upgraded(config) for name, config in RECORDED[version]["configs"].items()})
    for topic, names in RECORDED[version]["names"].items():
        assert names, topic
        # The schema lists only the pinned releases of Valkey, as completions. The earlier ones must stay valid.
        valid = {name for name in names if not version_problem(name.partition("valkey:instances.version=")[2])}
        assert set(names) - set(current[topic]) - valid - REMOVED.get(topic, set()) == set(), topic


def test_backup_from_before_the_first_release_is_read() -> None:
    times = dict.fromkeys(("started_at", "finished_at"), "2026-11-30T03:00:00.000Z")
    shard = {"shard": 0, "file": "shard-0.rdb", "size_bytes": 9, "sha256": "0" * 64, "keys": 7}
    origin = {"instance": "sessions", "namespace": "valkey", "architecture": "replica", "version": "9.1.2"}
    document = {"format": 1, **origin, **times, "shards": [shard]}
    assert FORMATS["backup manifest"].read({"manifest.json": document}).keys == 7


def test_every_release_has_samples() -> None:
    assert commits().keys() <= RECORDED.keys()


def test_stacks_of_0_7_stay_upgradable() -> None:
    """A higher value would strand running stacks, and exempt their samples from the tests above."""
    assert UPGRADES_FROM == "0.7"
