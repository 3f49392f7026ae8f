"""The resize of running Pods, which precedes a rollout and leaves to it the Pods that cannot be resized (ADR 33)."""
