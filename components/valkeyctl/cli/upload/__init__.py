"""`valkeyctl backup upload`: a checked copy of an RDB file or a backup on a new PVC, for `bootstrap` to read."""
