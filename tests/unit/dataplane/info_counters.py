"""The counters of `INFO` from which a write is told from an expiry."""


def counters(*, changes=0, keys=0, fields=0, saves=0, polls=2, version="9.2.2", **calls):
    """Return `INFO` fields. `keys` and `fields` have expired."""
    return {
        "valkey_version": version,
        "rdb_changes_since_last_save": str(changes),
        "rdb_saves": str(saves),
        "expired_keys": str(keys),
        "expired_fields": str(fields),
        **{f"cmdstat_{name}": f"calls={count}" for name, count in {"info": polls, **calls}.items()},
    }
