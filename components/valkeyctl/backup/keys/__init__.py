"""The restore of the keys that match a pattern into an instance that keeps serving clients (ADR 29)."""
