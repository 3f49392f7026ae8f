"""Baselines: the operations of `pulumi up`, scripted with kubectl and valkey-cli."""
