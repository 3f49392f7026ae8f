"""Development tools: the local Kubernetes cluster, the benchmarks and the generators. The product imports none."""
