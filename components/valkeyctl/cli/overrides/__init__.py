"""The commands that depart from the spec for a while: `hold`, `config set` and `override end` (ADR 35)."""
