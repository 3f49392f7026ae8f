"""The agent: a sidecar that gates the server's start, answers probes, syncs config, reconciles and fails over."""
