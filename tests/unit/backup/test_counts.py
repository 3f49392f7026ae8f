"""The verification of key counts after a copy."""

import pytest

from valkeyctl.backup.restore.copy import require_empty
from valkeyctl.backup.restore.counts import Info, Tally
from valkeyctl.dataplane.errors import ValkeyctlError

START_MS = 1_800_000_000_000
MINUTE_MS = 60_000


def server(
    persistent: int, expiring: int, *, evicted: int = 0, minutes: int = 0, database: int = 0, **fields: int
) -> Info:
    counts = f"keys={persistent + expiring},expires={expiring},keys_with_volatile_items={fields.get('hashes', 0)}"
    return {
        f"db{database}": counts,
        "evicted_keys": str(evicted),
        "maxmemory_policy": "allkeys-lru",
        "rdb_changes_since_last_save": str(fields.get("changes", 0)),
        "server_time_usec": str((START_MS + minutes * MINUTE_MS) * 1000),
    }


def copied(source_after: Info | None = None, source_before: Info | None = None) -> Tally:
    """Return a tally of three keys without a TTL, one that expires in a minute, and one that expires in a year."""
    tally = Tally(START_MS)
    expiry = (0, 0, 0, START_MS + MINUTE_MS, START_MS + 525_600 * MINUTE_MS)
    tally.add(0, [(b"key", expires_at, b"payload") for expires_at in expiry])
    before = source_before or server(3, 2)
    tally.finish_source("the source", before, source_after or before)
    return tally


@pytest.mark.parametrize("primaries", [[server(3, 2)], [server(1, 2), server(2, 0)], [server(3, 1, minutes=2)]])
def test_complete_copy_passes(primaries: list[Info]) -> None:
    assert copied().verify([server(0, 0)], primaries) == []


@pytest.mark.parametrize(
    ("primary", "missing"),
    [
        (server(2, 2), 1),
        (server(3, 1), 1),
        (server(3, 0, minutes=2), 1),
        # The keys have gained a TTL, are in another database, or are more than eviction explains.
        (server(0, 5), 3),
        (server(3, 2, database=1), 5),
        (server(1, 2, evicted=1), 2),
    ],
)
def test_missing_keys_fail(primary: Info, missing: int) -> None:
    with pytest.raises(ValkeyctlError, match=f"lacks {missing} of the 5 keys"):
        copied().verify([server(0, 0)], [primary])


def test_only_evictions_during_the_copy_count() -> None:
    (warning,) = copied().verify([server(0, 0, evicted=10)], [server(1, 2, evicted=12)])
    assert "evicted 2 keys" in warning


def test_volatile_policy_explains_only_missing_keys_with_a_ttl() -> None:
    policy = {"maxmemory_policy": "volatile-lru"}
    assert copied().verify([server(0, 0)], [{**server(3, 0, evicted=2), **policy}])
    with pytest.raises(ValkeyctlError, match="lacks 2 of the 5 keys"):
        copied().verify([server(0, 0)], [{**server(1, 2, evicted=2), **policy}])


def with_hash(database: int, *field_minutes: int | None, expires_at: int = 0) -> Tally:
    """Return `copied` with a hash whose fields expire after the given minutes, or never."""
    times = [-1 if minutes is None else START_MS + minutes * MINUTE_MS for minutes in field_minutes]
    fields = b"".join(b"\x01f\xc0\x07" + time.to_bytes(8, "little", signed=True) for time in times)
    batch = [(b"hash", expires_at, bytes([22, len(times)]) + fields)]
    tally = copied()
    tally.add(database, batch)
    tally.note_payloads(database, batch)
    return tally


@pytest.mark.parametrize("expires_at", [0, START_MS + 60 * MINUTE_MS])
def test_hash_may_disappear_only_once_all_its_fields_have_expired(expires_at: int) -> None:
    without_hash = [server(3, 2, minutes=5)]
    assert with_hash(1, 1, 4, expires_at=expires_at).verify([server(0, 0)], without_hash) == []
    for fields in ((1, 6), (6, 1), (1, None)):
        with pytest.raises(ValkeyctlError, match="lacks 1 of the 6 keys"):
            with_hash(1, *fields, expires_at=expires_at).verify([server(0, 0)], without_hash)


@pytest.mark.parametrize(("database", "field_minutes"), [(1, 1), (1, 60), (0, 60)])
def test_hash_with_field_ttls_excuses_no_other_key(database: int, field_minutes: int) -> None:
    primaries = [server(2, 2, minutes=5), server(1, 0, database=database, hashes=1)]
    with pytest.raises(ValkeyctlError, match="lacks 1 of the 6 keys"):
        with_hash(database, field_minutes).verify([server(0, 0)], primaries)


def test_hash_of_the_source_excuses_an_unread_key_only_if_it_has_disappeared() -> None:
    assert copied(server(3, 2), source_before=server(4, 2, hashes=1)).changed_sources == []
    with pytest.raises(ValkeyctlError, match="database 0 has 4 keys without a TTL"):
        copied(source_before=server(4, 2, hashes=1))


def test_extra_keys_fail_unless_the_source_was_written() -> None:
    with pytest.raises(ValkeyctlError, match=r"1 key that the origin does not have.*starts over"):
        copied().verify([server(0, 0)], [server(4, 2)])
    assert copied(server(3, 2, changes=1)).verify([server(0, 0)], [server(4, 2)]) == []


def test_keys_that_were_not_read_fail_unless_the_source_was_written() -> None:
    with pytest.raises(ValkeyctlError, match="4 keys without a TTL, and SCAN returned 3"):
        copied(source_before=server(4, 2))
    assert copied(server(3, 2, changes=1), source_before=server(4, 2)).changed_sources == ["the source"]


@pytest.mark.parametrize(
    ("primary", "cause"), [(server(0, 1, database=7), "1 key"), ({"number_of_libraries": "1"}, "functions")]
)
def test_instance_with_a_key_or_a_function_is_not_empty(primary: Info, cause: str) -> None:
    require_empty([server(0, 0)])
    with pytest.raises(ValkeyctlError, match=f"already has data.*it has {cause}"):
        require_empty([server(0, 0), primary])
