"""An instance's Pods and workloads as Kubernetes reports them."""
