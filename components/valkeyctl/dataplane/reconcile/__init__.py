"""The reconcile loop of all topologies, and the plans, steps and progress reports that it handles."""
