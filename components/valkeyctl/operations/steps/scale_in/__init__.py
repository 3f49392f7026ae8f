"""The steps and checks before replicas, Sentinels or shards are removed."""
